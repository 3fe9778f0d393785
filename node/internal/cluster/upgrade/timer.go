package upgrade

import (
	"sync"
	"time"
)

// Timer measures the time since a member with an older state version was last seen. The zero
// Timer is stopped.
type Timer struct {
	mu    sync.Mutex
	since time.Time // zero while it is stopped
}

// Start makes a stopped timer count on from elapsed. It has no effect on a running one.
func (t *Timer) Start(elapsed time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.since.IsZero() {
		t.since = time.Now().Add(-elapsed)
	}
}

// Stop keeps the timer at zero until the next Start.
func (t *Timer) Stop() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.since = time.Time{}
}

// Limit sets the timer back to elapsed if it has counted more.
func (t *Timer) Limit(elapsed time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if since := time.Now().Add(-elapsed); !t.since.IsZero() && since.After(t.since) {
		t.since = since
	}
}

// Elapsed returns the time that the timer has counted.
func (t *Timer) Elapsed() time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.since.IsZero() {
		return 0
	}
	return time.Since(t.since)
}
