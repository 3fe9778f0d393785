// Package loglimit limits the rate of log lines that recur at every retry, or that a client can
// cause.
package loglimit

import (
	"cmp"
	"sync"
	"time"
)

// maxLines limits the keys that a Limiter remembers. Beyond that it forgets them all.
const maxLines = 1024

// Limiter allows one log line per key and interval. The zero value is ready to use.
type Limiter struct {
	Interval time.Duration // defaults to one minute

	mu    sync.Mutex
	lines map[string]*limitedLine
}

type limitedLine struct {
	last       time.Time
	suppressed int
}

// Allow reports whether a line with this key may be logged now.
func (l *Limiter) Allow(key string) bool {
	_, ok := l.Check(key)
	return ok
}

// Check is like Allow, and also returns how many lines were suppressed since the last one.
func (l *Limiter) Check(key string) (suppressed int, ok bool) {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	line := l.lines[key]
	if line != nil && now.Sub(line.last) < cmp.Or(l.Interval, time.Minute) {
		line.suppressed++
		return 0, false
	}
	if line == nil {
		if l.lines == nil || len(l.lines) >= maxLines {
			l.lines = map[string]*limitedLine{}
		}
		line = &limitedLine{}
		l.lines[key] = line
	}
	suppressed = line.suppressed
	*line = limitedLine{last: now}
	return suppressed, true
}
