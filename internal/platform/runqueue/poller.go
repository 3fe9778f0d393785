package runqueue

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
)

const (
	pollInterval = 5 * time.Millisecond
	// pollGoroutines share the ticks. One that another timer displaces to the back of the queue
	// misses the ticks of that time.
	pollGoroutines = 32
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
	tick, done := time.NewTicker(pollInterval), make(chan struct{})
	var wg sync.WaitGroup
	for range pollGoroutines {
		wg.Go(func() {
			for {
				select {
				case <-tick.C:
					p.poll()
				case <-done:
					return
				}
			}
		})
	}
	return func() {
		p.active.Add(-1)
		close(done)
		wg.Wait()
		p.poll()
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
