package bootclock

import (
	"time"

	"golang.org/x/sys/unix"
)

// Now reads the clock that runs while the machine sleeps. On macOS that is
// CLOCK_MONOTONIC_RAW (mach_continuous_time); Go's monotonic clock (mach_absolute_time) stops.
func Now() time.Duration {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC_RAW, &ts); err != nil {
		panic("bootclock: CLOCK_MONOTONIC_RAW: " + err.Error()) // available since macOS 10.12
	}
	return time.Duration(ts.Nano())
}

// NewTicker is NewGoTicker on this system.
func NewTicker(d time.Duration) Ticker { return NewGoTicker(d) }
