package transport

import (
	"sync"
	"time"
)

const (
	lineInterval = time.Minute // minimum time between two log lines with the same key
	maxLines     = 1024
)

// logLimiter rate-limits log lines by key, so that a client cannot flood the log.
type logLimiter struct {
	mu    sync.Mutex
	lines map[string]*limitedLine
}

type limitedLine struct {
	last       time.Time
	suppressed int
}

// allow reports whether a line with this key may be logged now, and how many were suppressed
// since the last one.
func (l *logLimiter) allow(key string) (suppressed int, ok bool) {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	line := l.lines[key]
	if line != nil && now.Sub(line.last) < lineInterval {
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
