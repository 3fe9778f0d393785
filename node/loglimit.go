package node

import (
	"sync"
	"time"
)

// rarely lets one line per key through in a while: for faults that repeat
// themselves at every retry.
type rarely struct {
	every time.Duration

	mu      sync.Mutex
	last    map[string]time.Time
	skipped map[string]int
}

func newRarely(every time.Duration) *rarely {
	return &rarely{every: every, last: make(map[string]time.Time), skipped: make(map[string]int)}
}

// ok tells whether key may be said now.
func (r *rarely) ok(key string) bool {
	ok, _ := r.count(key)
	return ok
}

// count is ok that also tells how often it has said no since it last said yes.
func (r *rarely) count(key string) (ok bool, skipped int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	if at, said := r.last[key]; said && now.Sub(at) < r.every {
		r.skipped[key]++
		return false, 0
	}
	if len(r.last) > 1000 {
		clear(r.last)
		clear(r.skipped)
	}
	skipped = r.skipped[key]
	delete(r.skipped, key)
	r.last[key] = now
	return true, skipped
}
