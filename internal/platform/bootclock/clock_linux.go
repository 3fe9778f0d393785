package bootclock

import (
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// Now reads the clock that runs through a suspend.
func Now() time.Duration {
	t := time.Now()
	if t == t.Round(0) { // no monotonic reading: the fake time of a synctest bubble
		return system.readBoot()
	}
	return system.at(t.Sub(started), time.Duration(t.UnixNano()))
}

var system = cachedClock{readBoot: readBoot, readMono: func() time.Duration { return time.Since(started) }}

func readBoot() time.Duration {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts); err != nil {
		return time.Since(started)
	}
	return time.Duration(ts.Nano())
}

var started = time.Now()

// NewTicker returns a ticker with the period d on the boot clock. The kernel delivers a tick that was
// due during a suspend as soon as the host resumes.
func NewTicker(d time.Duration) Ticker {
	fd, err := unix.TimerfdCreate(unix.CLOCK_BOOTTIME, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		return NewGoTicker(d)
	}
	if err := setTimer(fd, 0, d, d); err != nil {
		unix.Close(fd)
		return NewGoTicker(d)
	}
	f := os.NewFile(uintptr(fd), "timerfd")
	c := make(chan struct{}, 1)
	var wg sync.WaitGroup
	wg.Go(func() {
		var buf [8]byte
		for {
			if _, err := f.Read(buf[:]); err != nil {
				return // closed
			}
			syncutil.Notify(c)
		}
	})
	return Ticker{
		C: c, Stop: sync.OnceFunc(func() { f.Close(); wg.Wait() }),
		Postpone: func(until time.Duration) {
			// After a failure the ticks continue as before. Control fails once the file is closed.
			if raw, err := f.SyscallConn(); err == nil {
				_ = raw.Control(func(fd uintptr) { _ = setTimer(int(fd), unix.TFD_TIMER_ABSTIME, until, d) })
			}
		},
	}
}

func setTimer(fd, flags int, next, period time.Duration) error {
	next = max(next, 1) // zero would stop the timer
	return unix.TimerfdSettime(fd, flags, &unix.ItimerSpec{Value: unix.NsecToTimespec(int64(next)), Interval: unix.NsecToTimespec(int64(period))}, nil)
}
