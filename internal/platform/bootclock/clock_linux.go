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

// Ticks ticks on the boot clock. The kernel delivers a tick that was due during a suspend
// as soon as the host resumes.
func Ticks(d time.Duration) (<-chan struct{}, func()) {
	fd, err := unix.TimerfdCreate(unix.CLOCK_BOOTTIME, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		return GoTicks(d)
	}
	ts := unix.NsecToTimespec(int64(d))
	if err := unix.TimerfdSettime(fd, 0, &unix.ItimerSpec{Interval: ts, Value: ts}, nil); err != nil {
		unix.Close(fd)
		return GoTicks(d)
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
	return c, sync.OnceFunc(func() { f.Close(); wg.Wait() })
}
