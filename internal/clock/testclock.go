package clock

import "time"

// TestClock is the public form of a Fake: it has the controls, and hides the
// methods that the node reads time with.
type TestClock struct{ fake *Fake }

// NewTestClock returns a clock that starts at offset and runs at rate.
func NewTestClock(rate float64, offset time.Duration) *TestClock {
	return &TestClock{NewFake(rate, offset)}
}

// Of returns the clock behind c, or the system clock if c is nil.
func Of(c *TestClock) Clock {
	if c == nil {
		return newMachineClock()
	}
	return c.fake
}

// Now returns the current instant.
func (c *TestClock) Now() time.Duration { return c.fake.Boot() }

// SetRate changes the rate from now on.
func (c *TestClock) SetRate(rate float64) { c.fake.SetRate(rate) }

// Suspend simulates a host suspend of length d: the boot and wall clocks jump, and
// the monotonic clock does not.
func (c *TestClock) Suspend(d time.Duration) { c.fake.Suspend(d) }

// StepWall moves only the wall clock.
func (c *TestClock) StepWall(d time.Duration) { c.fake.StepWall(d) }

// Freeze holds back all timers and ticks, as in a stopped process.
func (c *TestClock) Freeze() { c.fake.Freeze() }

// Thaw ends Freeze and fires the timers that are due.
func (c *TestClock) Thaw() { c.fake.Thaw() }
