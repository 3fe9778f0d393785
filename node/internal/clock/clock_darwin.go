package clock

import (
	"time"

	"golang.org/x/sys/unix"
)

// bootNow reads the clock that runs while the machine sleeps. On macOS that is
// CLOCK_MONOTONIC_RAW (mach_continuous_time); Go's monotonic clock (mach_absolute_time) stops.
func bootNow() time.Duration {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC_RAW, &ts); err != nil {
		panic("clock: CLOCK_MONOTONIC_RAW: " + err.Error()) // available since macOS 10.12
	}
	return time.Duration(ts.Nano())
}

func bootTicks(d time.Duration) (<-chan struct{}, func()) { return goTicks(d) }
