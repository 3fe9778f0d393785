package clock

import (
	"context"
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/platform/bootclock"
)

// Clock is a node's only source of time for leases. Instants are durations since a fixed
// moment, on a clock that keeps running while the host is suspended. Go's monotonic clock
// stops then (golang/go#24595), so a lease measured on it would outlive its TTL.
type Clock interface {
	// Boot returns the current instant.
	Boot() time.Duration
	// Mono advances like Boot, except while the host is suspended.
	Mono() time.Duration
	// Wall returns the wall time. Use it only for display, for timestamps, or to compare with
	// itself.
	Wall() time.Time
	// NewTimer returns a timer that is not set.
	NewTimer() *Timer
	// Ticks sends on c about every d, and at once after a suspend, until stop is called.
	Ticks(d time.Duration) (c <-chan struct{}, stop func())
	// Jumped reschedules all timers after the clock has jumped.
	Jumped()
}

// Drift returns how far two clocks can diverge in d. One may run 5% slower than the other, so
// the other gains up to 1/0.95 - 1 = 1/19.
func Drift(d time.Duration) time.Duration {
	if d < 0 {
		d = -d
	}
	if d == 0 {
		return 0
	}
	return d/19 + 1
}

// timerSet holds the timers of one clock, so that they can be rescheduled when the clock
// jumps.
type timerSet struct {
	boot func() time.Duration
	// toGo converts a duration on this clock to one for Go's timers.
	toGo func(time.Duration) time.Duration

	mu      sync.Mutex
	pending map[*Timer]struct{} // set and not yet fired
	frozen  bool
}

// Timer fires once, at an instant of its clock or soon after. It may be set again at any time.
// Setting or stopping it discards a firing that has not been received.
type Timer struct {
	set   *timerSet
	c     chan struct{}
	timer *time.Timer
	at    time.Duration
	armed bool // set.mu guards timer, at and armed
}

func newTimerSet(boot func() time.Duration, toGo func(time.Duration) time.Duration) *timerSet {
	return &timerSet{boot: boot, toGo: toGo, pending: map[*Timer]struct{}{}}
}

func (s *timerSet) NewTimer() *Timer { return &Timer{set: s, c: make(chan struct{}, 1)} }

// Jumped reschedules every pending timer from the current time.
func (s *timerSet) Jumped() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for t := range s.pending {
		t.arm()
	}
}

// C returns the channel on which the timer fires.
func (t *Timer) C() <-chan struct{} { return t.c }

// SetAt sets the timer to fire at the instant, or at once if that has passed.
func (t *Timer) SetAt(at time.Duration) {
	t.set.mu.Lock()
	defer t.set.mu.Unlock()
	t.drain()
	t.at, t.armed = at, true
	t.set.pending[t] = struct{}{}
	t.arm()
}

// Stop cancels the timer.
func (t *Timer) Stop() {
	t.set.mu.Lock()
	defer t.set.mu.Unlock()
	t.drain()
	t.armed = false
	delete(t.set.pending, t)
	if t.timer != nil {
		t.timer.Stop()
	}
}

func (t *Timer) drain() {
	select {
	case <-t.c:
	default:
	}
}

// arm schedules the Go timer. set.mu must be held.
func (t *Timer) arm() {
	if t.set.frozen {
		return
	}
	d := t.set.toGo(max(0, t.at-t.set.boot()))
	if t.timer == nil {
		t.timer = time.AfterFunc(d, t.fire)
	} else {
		t.timer.Reset(d)
	}
}

// fire checks the clock before it fires. The Go timer may belong to an earlier setting or be
// early because of rounding; fire then reschedules it.
func (t *Timer) fire() {
	t.set.mu.Lock()
	defer t.set.mu.Unlock()
	switch {
	case !t.armed || t.set.frozen:
	case t.set.boot() < t.at:
		t.arm()
	default:
		t.armed = false
		delete(t.set.pending, t)
		syncutil.Notify(t.c)
	}
}

// Sleep waits for d on c, or until ctx is done.
func Sleep(ctx context.Context, c Clock, d time.Duration) error {
	t := c.NewTimer()
	defer t.Stop()
	t.SetAt(c.Boot() + d)
	select {
	case <-t.C():
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// machineClock is the system clock.
type machineClock struct {
	*timerSet
	base time.Time
}

func newMachineClock() *machineClock {
	return &machineClock{
		timerSet: newTimerSet(bootclock.Now, func(d time.Duration) time.Duration { return d }),
		base:     time.Now(),
	}
}

func (c *machineClock) Boot() time.Duration { return bootclock.Now() }
func (c *machineClock) Mono() time.Duration { return time.Since(c.base) }
func (c *machineClock) Wall() time.Time     { return time.Now() }

func (c *machineClock) Ticks(d time.Duration) (<-chan struct{}, func()) {
	t := bootclock.NewTicker(d)
	t.Postpone(c.Boot() + syncutil.UntilTick(d))
	return t.C, t.Stop
}
