package clock

import (
	"math"
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/platform/bootclock"
)

// Fake is a clock with its own rate and offset, for tests whose nodes must disagree about
// time. It uses Go's timers, so in a synctest bubble it follows the bubble's time.
type Fake struct {
	*timerSet
	base time.Time

	mu        sync.Mutex
	rate      float64
	offset    time.Duration // of the boot clock at base
	since     time.Time     // when rate was last set
	ran       time.Duration // elapsed before since, excluding suspends
	suspended time.Duration
	step      time.Duration // of the wall clock
}

// NewFake returns a clock that starts at offset and runs at rate: 1.02
// gains two percent.
func NewFake(rate float64, offset time.Duration) *Fake {
	now := time.Now()
	c := &Fake{base: now, rate: rate, offset: offset, since: now}
	c.timerSet = newTimerSet(c.Boot, func(d time.Duration) time.Duration {
		c.mu.Lock()
		defer c.mu.Unlock()
		return time.Duration(math.Ceil(float64(d) / c.rate))
	})
	return c
}

// elapsed returns the time that has passed on this clock, excluding suspends. c.mu must be
// held.
func (c *Fake) elapsed() time.Duration {
	return c.ran + time.Duration(float64(time.Since(c.since))*c.rate)
}

// Boot implements Clock.
func (c *Fake) Boot() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.offset + c.elapsed() + c.suspended
}

// Mono implements Clock.
func (c *Fake) Mono() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.offset + c.elapsed()
}

// Wall implements Clock.
func (c *Fake) Wall() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.base.Add(c.offset + c.elapsed() + c.suspended + c.step)
}

// Ticks implements Clock.
func (c *Fake) Ticks(d time.Duration) (<-chan struct{}, func()) {
	all := bootclock.NewGoTicker(d)
	ticks, done := make(chan struct{}, 1), make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			select {
			case <-all.C:
				if c.isFrozen() {
					continue // a stopped process receives no ticks
				}
				syncutil.Notify(ticks)
			case <-done:
				return
			}
		}
	})
	return ticks, sync.OnceFunc(func() { all.Stop(); close(done); wg.Wait() })
}

// SetRate changes the rate from now on.
func (c *Fake) SetRate(rate float64) {
	c.mu.Lock()
	c.ran, c.since, c.rate = c.elapsed(), time.Now(), rate
	c.mu.Unlock()
	c.Jumped()
}

// Suspend simulates a host suspend of length d: the boot and wall clocks jump, and the
// monotonic clock does not.
func (c *Fake) Suspend(d time.Duration) {
	c.mu.Lock()
	c.suspended += d
	c.mu.Unlock()
	c.Jumped()
}

// StepWall moves only the wall clock.
func (c *Fake) StepWall(d time.Duration) {
	c.mu.Lock()
	c.step += d
	c.mu.Unlock()
}

// Freeze holds back all timers and ticks, as in a stopped process.
func (c *Fake) Freeze() { c.setFrozen(true) }

func (c *Fake) isFrozen() bool {
	c.timerSet.mu.Lock()
	defer c.timerSet.mu.Unlock()
	return c.frozen
}

// Thaw ends Freeze and fires the timers that are due.
func (c *Fake) Thaw() { c.setFrozen(false) }

func (c *Fake) setFrozen(frozen bool) {
	c.timerSet.mu.Lock()
	c.timerSet.frozen = frozen
	c.timerSet.mu.Unlock()
	if !frozen {
		c.Jumped()
	}
}
