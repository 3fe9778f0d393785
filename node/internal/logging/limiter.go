package logging

import (
	"sync"
	"time"
)

// Limiter lets one line per key through in a while: for faults that repeat
// themselves at every retry.
type Limiter struct {
	every time.Duration

	mu      sync.Mutex
	last    map[string]time.Time
	skipped map[string]int
}

func NewLimiter(every time.Duration) *Limiter {
	return &Limiter{every: every, last: make(map[string]time.Time), skipped: make(map[string]int)}
}

// Allow tells whether key may be said now.
func (r *Limiter) Allow(key string) bool {
	ok, _ := r.count(key)
	return ok
}

// count is ok that also tells how often it has said no since it last said yes.
func (r *Limiter) count(key string) (ok bool, skipped int) {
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
