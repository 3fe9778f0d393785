package node

import (
	"time"

	"github.com/miwnode/miwnode/node/internal/clock"
)

// noSeams are those of a node that nobody reaches into.
var noSeams TestHooks

// SetTestHooks sets the seams of a configuration.
func SetTestHooks(c *Config, s TestHooks) { c.seams = &s }

// TestClock is a clock with its own rate and offset, for tests whose nodes must
// disagree about time. It runs on Go's timers, so in a synctest bubble it follows the
// bubble's time. Its methods are Now, SetRate, Suspend, StepWall, Freeze and Thaw.
type TestClock = clock.TestClock

// NewTestClock returns a clock that starts at offset and runs at rate. A rate of 1.02
// gains two percent.
func NewTestClock(rate float64, offset time.Duration) *TestClock {
	return clock.NewTestClock(rate, offset)
}
