//go:build linux

package guard

import (
	"fmt"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// BootTime returns the time on CLOCK_BOOTTIME: the time since the machine booted, including
// suspends. The deadlines of a Feed use this clock.
func BootTime() time.Duration {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts); err != nil {
		panic("guard: CLOCK_BOOTTIME: " + err.Error()) // available since Linux 2.6.39; no guarantee holds without it
	}
	return time.Duration(ts.Nano())
}

// bootTimer is a timer on CLOCK_BOOTTIME. It fires immediately after a suspend that lasted
// past its deadline.
type bootTimer struct{ fd int }

func newBootTimer() (bootTimer, error) {
	fd, err := unix.TimerfdCreate(unix.CLOCK_BOOTTIME, unix.TFD_CLOEXEC|unix.TFD_NONBLOCK)
	if err != nil {
		return bootTimer{}, fmt.Errorf("make timer: %w", err)
	}
	return bootTimer{fd}, nil
}

// set makes the descriptor readable at the given time; 0 means never.
func (t bootTimer) set(at time.Duration) error {
	var spec unix.ItimerSpec
	if at > 0 {
		spec.Value = unix.NsecToTimespec(int64(at))
	}
	return unix.TimerfdSettime(t.fd, unix.TFD_TIMER_ABSTIME, &spec, nil)
}

// kernelBoot returns the kernel's boot ID, or "" if it is hidden, as by systemd's ProcSubset=pid.
func kernelBoot() string {
	b, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	return strings.TrimSpace(string(b))
}
