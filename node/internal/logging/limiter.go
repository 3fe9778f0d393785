package logging

import (
	"sync"
	"time"
)

// Limiter lets one line per key through in a while: for faults that repeat
// themselves at every retry.
type Limiter struct {
	interval time.Duration

	mu      sync.Mutex
	last    map[string]time.Time
	skipped map[string]int
}

func NewLimiter(interval time.Duration) *Limiter {
	return &Limiter{interval: interval, last: make(map[string]time.Time), skipped: make(map[string]int)}
}

// Allow tells whether key may be said now.
func (l *Limiter) Allow(key string) bool {
	ok, _ := l.count(key)
	return ok
}

// count is ok that also tells how often it has said no since it last said yes.
func (l *Limiter) count(key string) (ok bool, skipped int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	if at, seen := l.last[key]; seen && now.Sub(at) < l.interval {
		l.skipped[key]++
		return false, 0
	}
	if len(l.last) > 1000 {
		clear(l.last)
		clear(l.skipped)
	}
	skipped = l.skipped[key]
	delete(l.skipped, key)
	l.last[key] = now
	return true, skipped
}
