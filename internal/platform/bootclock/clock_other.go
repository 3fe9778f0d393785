//go:build !linux && !darwin

package bootclock

import "time"

var started = time.Now()

// Now reads Go's monotonic clock. Where that clock stops during a suspend, the suspend
// does not shorten local validity, and the holder learns of an expiry only from the leader.
func Now() time.Duration { return time.Since(started) }

// Ticks is GoTicks on this system.
func Ticks(d time.Duration) (<-chan struct{}, func()) { return GoTicks(d) }
