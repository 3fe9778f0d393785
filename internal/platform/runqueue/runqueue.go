// Package runqueue measures how long goroutines wait for a CPU, and shortens that wait for the
// readers of a node's connections.
//
// When an application keeps more goroutines busy than it has CPUs, the Go scheduler queues a
// goroutine whose socket has become readable behind all of them. Under a CPU limit that takes
// seconds. A goroutine that is woken by a timer or a channel runs next, or at worst waits in the
// queue of one processor. So while the queue is long, timers poll the sockets and wake their
// readers through channels. Only latency depends on this behavior of the scheduler.
package runqueue

import (
	"context"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
)

const (
	// sampleInterval is the time between two measurements while the queue is short.
	sampleInterval = 500 * time.Millisecond
	// Polling begins after a wait of longWait. It ends after shortWaits consecutive waits that
	// were shorter than pollInterval, and so than the delay that polling itself adds.
	longWait   = 50 * time.Millisecond
	shortWaits = 3
)

// Yield lets the goroutines that are runnable now go first, and returns how long that took. A
// caller whose timeout has expired uses it so that responses that have already arrived are read.
func Yield() time.Duration {
	start := time.Now()
	runtime.Gosched()
	return time.Since(start)
}

// Long reports whether [Watch] currently finds the run queue long.
func Long() bool { return sockets.active.Load() > 0 }

// yielding is when the latest measurement of a long queue began.
var yielding atomic.Pointer[time.Time]

// Waiting returns how long the measurement in progress has taken so far, or 0 if the queue is short.
func Waiting() time.Duration {
	if since := yielding.Load(); since != nil && Long() {
		return time.Since(*since)
	}
	return 0
}

// Watch measures the run queue until ctx is done, and polls the connections of [Wrap] while it is
// long. It calls observe with each result of [Yield], and with how late the timer before it was.
// The latter also shows a process that the operating system does not run. It calls polling when
// that has begun.
func Watch(ctx context.Context, polling func(), observe func(wait, late time.Duration)) {
	for {
		// Of timers that fire together, the last one's goroutine runs first.
		due := time.Now().Add(syncutil.UntilTick(sampleInterval) + 20*time.Microsecond)
		if syncutil.Sleep(ctx, time.Until(due)) != nil {
			return
		}
		woke := time.Now()
		late := woke.Sub(due)
		started := make(chan func(), 1)
		begin := time.AfterFunc(longWait-late, func() {
			yielding.Store(&woke)
			started <- sockets.start()
			polling()
		})
		if observe(Yield(), late); begin.Stop() {
			continue
		}
		for short := 0; short < shortWaits && ctx.Err() == nil; {
			yielding.Store(new(time.Now()))
			if wait := Yield(); wait < pollInterval {
				short++
			} else {
				short = 0
				observe(wait, 0)
			}
		}
		stop := <-started
		stop()
	}
}
