//go:build !linux && !darwin

package bootclock

import "time"

var started = time.Now()

// Now reads Go's monotonic clock. Where that clock stops during a suspend, the suspend
// does not shorten local validity, and the holder learns of an expiry only from the leader.
func Now() time.Duration { return time.Since(started) }

// NewTicker is NewGoTicker on this system.
func NewTicker(d time.Duration) Ticker { return NewGoTicker(d) }
