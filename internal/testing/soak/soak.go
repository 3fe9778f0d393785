// Package soak enables the test assertions that can fail at random: minimum activity in a
// randomized run, and tight limits on real time. They apply only with MIW_SOAK=1, which "make
// soak" sets. Safety checks and bounds in simulated time must not depend on this package.
package soak

import (
	"os"
	"time"
)

// Enabled reports whether this is a soak run.
func Enabled() bool { return os.Getenv("MIW_SOAK") == "1" }

// Limit returns tight in a soak run and loose otherwise. Choose loose so that
// only wrong behavior reaches it, such as the default of an ignored timeout.
func Limit(tight, loose time.Duration) time.Duration {
	if Enabled() {
		return tight
	}
	return loose
}
