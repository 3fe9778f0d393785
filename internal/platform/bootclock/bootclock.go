// Package bootclock reads a clock that keeps running while the host is suspended. Go's
// monotonic clock stops then, so a lease measured on it would outlive its TTL.
package bootclock

import (
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// GoTicks implements Ticks with Go's timers. After a suspend, the next tick is up to d late.
func GoTicks(d time.Duration) (<-chan struct{}, func()) {
	c := make(chan struct{}, 1)
	done := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		t := time.NewTicker(d)
		defer t.Stop()
		for {
			select {
			case <-t.C:
				syncutil.Notify(c)
			case <-done:
				return
			}
		}
	})
	return c, sync.OnceFunc(func() { close(done); wg.Wait() })
}
