package clock

import (
	"sync"
	"time"
)

const (
	// SuspendTick is how often the clocks are compared without being asked, at most.
	SuspendTick = 250 * time.Millisecond
	// minSuspend is what the comparison takes for a sleep; shorter ones are
	// in the boot clock's reading anyway.
	minSuspend = 20 * time.Millisecond
	// minWallStep is the jump of the wall clock that is worth a keep-alive.
	minWallStep = time.Second
)

// SuspendTickFor is the tick under a margin. Ticks are much of what wakes an idle
// node. While anything runs or is held, runLog compares the clocks each quarter of a margin
// besides, and has the alarms ring that a sleep has put off.
func SuspendTickFor(margin time.Duration) time.Duration {
	return min(max(SuspendTick, margin/2), time.Second)
}

// SuspendDetector compares the three clocks. Boot time ahead of monotonic time
// means that the machine slept; the wall clock alone means that somebody set it.
type SuspendDetector struct {
	clock Clock

	mu sync.Mutex
	// ahead is the least that boot time was seen ahead of monotonic time. The
	// clocks can't be read at once, so each look gives a range; only a look
	// whose whole range lies above what was known proves a sleep.
	ahead  time.Duration
	wall   time.Duration // wall time less boot time
	wallAt time.Duration // when that was last looked at
}

func NewSuspendDetector(c Clock) *SuspendDetector {
	d := &SuspendDetector{clock: c}
	before := c.Mono()
	boot := c.Boot()
	d.ahead = boot - before
	d.wall = time.Duration(c.Wall().UnixNano()) - boot
	return d
}

// Check tells how long the machine slept since the last look and by how much the
// wall clock was set, and when it is now.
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
		return now, slept, 0 // it is asked by every piece of work that wants to go on
	}
	d.wallAt = now
	wall := time.Duration(d.clock.Wall().UnixNano()) - now
	if step := wall - d.wall; step >= minWallStep || step <= -minWallStep {
		stepped = step
		d.wall = wall
	}
	return now, slept, stepped
}
