package bootclock

import (
	"sync/atomic"
	"time"
)

const (
	// maxOffsetAge is how long offsets are used, on the monotonic clock.
	maxOffsetAge = time.Millisecond
	// tolerance allows for the time between the readings of two clocks.
	tolerance = 10 * time.Microsecond
)

// cachedClock derives the boot clock from the monotonic and wall clocks, which Go reads without a
// system call.
//
// Linux runs the three clocks at the same rate, and adds the length of a suspend to both the boot
// clock and the wall clock. While the wall clock keeps its offset from the monotonic one, so does
// the boot clock. To hide a suspend, the wall clock would have to be set back by its exact length,
// and even that would last only for maxOffsetAge.
type cachedClock struct {
	readBoot, readMono func() time.Duration

	offsets atomic.Pointer[offsets]
	latest  atomic.Int64 // the largest result so far
}

// offsets holds how far the other clocks were ahead of the monotonic one at the instant mono.
type offsets struct{ mono, wall, boot time.Duration }

// at returns the boot clock, given current readings of the other two. It never goes back.
func (c *cachedClock) at(mono, wall time.Duration) time.Duration {
	var boot time.Duration
	if o := c.offsets.Load(); o != nil && mono >= o.mono && mono-o.mono < maxOffsetAge && (wall-mono-o.wall).Abs() < tolerance {
		boot = mono + o.boot
	} else {
		boot = c.readBoot()
		if after := c.readMono(); after-mono < tolerance {
			c.offsets.Store(&offsets{mono: mono, wall: wall - mono, boot: boot - after})
		}
	}
	for {
		latest := c.latest.Load()
		if int64(boot) <= latest || c.latest.CompareAndSwap(latest, int64(boot)) {
			return max(boot, time.Duration(latest))
		}
	}
}
