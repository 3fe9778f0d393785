package runqueue

import (
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
)

const (
	pollInterval = 5 * time.Millisecond
	// The timers of repeat are one time slice of the Go scheduler apart, and cover three periods of
	// a CPU limit.
	timerSpacing = 10 * time.Millisecond
	pollTimers   = 32
)

// sockets is shared by all nodes of the process, as the run queue is.
var sockets poller

// poller wakes the readers of sockets in place of the runtime's network poller. It holds no
// lock while it polls, because a goroutine that is preempted waits for the whole queue.
type poller struct {
	active atomic.Int32 // calls of start that have not been stopped
	conns  sync.Map     // the keys are the open *polledConn
}

// start polls until stop is called.
func (p *poller) start() (stop func()) {
	p.active.Add(1)
	for c := range p.conns.Range {
		c.(*polledConn).interrupt()
	}
	stopTimers := repeat(p.poll)
	return func() {
		p.active.Add(-1)
		stopTimers()
		p.poll()
	}
}

// repeat calls f every pollInterval, or as soon as the scheduler allows, until stop is called.
//
// A busy or throttled process runs many expired timers together. Only the goroutine of the last one
// runs next, and a single short timer would always be the first. So repeat spreads several over the
// time for which the process may not run.
func repeat(f func()) (stop func()) {
	var (
		timers  [pollTimers]*time.Timer
		stopped atomic.Bool
		began   = time.Now()
		due     atomic.Int64 // a time.Duration since began
	)
	tick := func() {
		now, at := time.Since(began), due.Load()
		if stopped.Load() || now < time.Duration(at) || !due.CompareAndSwap(at, int64(now+pollInterval)) {
			return
		}
		for i, t := range timers {
			t.Reset(pollInterval + time.Duration(i)*timerSpacing)
		}
		f()
	}
	for i := range timers {
		timers[i] = time.AfterFunc(math.MaxInt64, tick)
	}
	tick()
	return func() {
		stopped.Store(true) // a tick in progress may set the timers once more
		for _, t := range timers {
			t.Stop()
		}
	}
}

// poll wakes the readers that no longer have to wait.
func (p *poller) poll() {
	for key := range p.conns.Range {
		if c := key.(*polledConn); c.waiting.Load() && !c.mustWait() {
			syncutil.Notify(c.wake)
		}
	}
}
