// Package bootclock reads a clock that keeps running while the host is suspended. Go's
// monotonic clock stops then, so a lease measured on it would outlive its TTL.
package bootclock

import (
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// Ticker makes up for Go's timers, which are late by the length of a suspend.
type Ticker struct {
	// C receives the ticks.
	C <-chan struct{}
	// Stop ends the ticks.
	Stop func()
	// Postpone says that no tick is needed before an instant of Now. The regular ticks continue from there.
	Postpone func(until time.Duration)
}

// NewGoTicker implements NewTicker with Go's timers. After a suspend, the next tick is up to d late.
// It ignores Postpone, because a suspend would prolong the wait.
func NewGoTicker(d time.Duration) Ticker {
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
	return Ticker{C: c, Stop: sync.OnceFunc(func() { close(done); wg.Wait() }), Postpone: func(time.Duration) {}}
}
