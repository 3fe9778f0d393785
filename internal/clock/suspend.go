package clock

import (
	"sync"
	"time"
)

const (
	// SuspendTick is the shortest interval between periodic clock checks.
	SuspendTick = 250 * time.Millisecond
	// minSuspend is the shortest suspend that is reported. Shorter ones still count in the
	// boot clock.
	minSuspend = 20 * time.Millisecond
	// minWallStep is the smallest step of the wall clock that is reported.
	minWallStep = time.Second
)

// SuspendTickFor returns the interval between periodic clock checks for a margin. It grows
// with the margin, because ticks cause many of an idle node's wakeups. While work is running,
// overlap.Reporter also checks the clocks every quarter of a margin, which fires the timers
// that a suspend has delayed.
func SuspendTickFor(margin time.Duration) time.Duration {
	return min(max(SuspendTick, margin/2), time.Second)
}

// SuspendDetector compares the three clocks. If boot time gains on monotonic time, the host
// was suspended. If only the wall clock jumps, it was set.
type SuspendDetector struct {
	clock Clock

	mu sync.Mutex
	// ahead is the smallest observed lead of boot time over monotonic time. The clocks cannot
	// be read simultaneously, so each check yields a range. Only a range that lies entirely
	// above ahead proves a suspend.
	ahead  time.Duration
	wall   time.Duration // wall time minus boot time
	wallAt time.Duration // when the wall clock was last checked
}

// NewSuspendDetector returns a detector that reports jumps of c from now on.
func NewSuspendDetector(c Clock) *SuspendDetector {
	d := &SuspendDetector{clock: c}
	before := c.Mono()
	boot := c.Boot()
	d.ahead = boot - before
	d.wall = time.Duration(c.Wall().UnixNano()) - boot
	return d
}

// Check returns the current instant, how long the host was suspended since the last check, and
// how far the wall clock was stepped.
func (d *SuspendDetector) Check() (now, slept, stepped time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	before := d.clock.Mono()
	now = d.clock.Boot()
	after := d.clock.Mono()
	if least := now - after; least-d.ahead >= minSuspend {
		slept = least - d.ahead
		d.ahead = now - before
		d.clock.Jumped()
	} else {
		d.ahead = min(d.ahead, now-before)
	}
	if now-d.wallAt < SuspendTick/2 {
		return now, slept, 0 // skip the wall clock: every validity check calls Check
	}
	d.wallAt = now
	wall := time.Duration(d.clock.Wall().UnixNano()) - now
	if step := wall - d.wall; step >= minWallStep || step <= -minWallStep {
		stepped = step
		d.wall = wall
	}
	return now, slept, stepped
}
