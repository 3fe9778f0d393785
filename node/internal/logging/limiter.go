package logging

import (
	"sync"
	"time"
)

// Limiter allows one log line per key and interval. It is for errors that recur at every
// retry.
type Limiter struct {
	interval time.Duration

	mu      sync.Mutex
	last    map[string]time.Time
	skipped map[string]int
}

// NewLimiter returns a Limiter with the given interval.
func NewLimiter(interval time.Duration) *Limiter {
	return &Limiter{interval: interval, last: make(map[string]time.Time), skipped: make(map[string]int)}
}

// Allow reports whether a line with this key may be logged now.
func (l *Limiter) Allow(key string) bool {
	ok, _ := l.count(key)
	return ok
}

// count is like Allow, but also returns how many lines with this key were suppressed since the
// last one that was allowed.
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
