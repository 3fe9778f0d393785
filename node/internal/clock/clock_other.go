//go:build !linux && !darwin

package clock

import "time"

var started = time.Now()

// bootNow reads Go's monotonic clock. Where that clock stops during a suspend, the suspend
// does not shorten local validity, and the holder learns of an expiry only from the leader.
func bootNow() time.Duration { return time.Since(started) }

func bootTicks(d time.Duration) (<-chan struct{}, func()) { return goTicks(d) }
