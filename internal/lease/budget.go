package lease

import (
	"context"
	"runtime"
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/failpoint"
)

const (
	// RunningTick is how long a runningClock sleeps between two measurements.
	RunningTick = 5 * time.Millisecond
	// maxSleep is the most that such a sleep counts for. The process was paused for the rest of it.
	maxSleep = 2 * RunningTick
)

// runningClock measures running time: the time in which the goroutines of this process were able
// to run. It advances only while a budget needs it.
type runningClock struct {
	// tolerance is the longest delay that counts as ordinary scheduling.
	tolerance time.Duration
	hooks     *failpoint.Hooks
	unused    chan struct{} // capacity 1; the last budget was stopped

	mu         sync.Mutex
	total      time.Duration
	measuredAt time.Time     // of total; zero while the clock is stopped
	yieldedAt  time.Time     // zero unless yield is in progress
	cpuWait    time.Duration // the time in yield that total leaves out
	until      time.Duration // the latest end of a budget
	budgets    int           // those that have not been stopped
}

// now returns the running time so far. c.mu must be held.
func (c *runningClock) now() time.Duration {
	if c.measuredAt.IsZero() {
		return c.total
	}
	return c.total + min(time.Since(c.measuredAt), maxSleep)
}

// starved returns the time so far that now has left out for a lack of CPU. c.mu must be held.
func (c *runningClock) starved() time.Duration {
	if c.yieldedAt.IsZero() {
		return c.cpuWait
	}
	return c.cpuWait + max(time.Since(c.yieldedAt)-maxSleep, 0)
}

// yield waits behind all runnable goroutines, as one that was preempted or has read from the
// network does. A timer alone would miss that wait, because Go runs its goroutine first.
func (c *runningClock) yield() {
	if c.hooks.Yield != nil {
		c.hooks.Yield()
	} else {
		runtime.Gosched()
	}
}

// stopIfUnused stops the clock unless it has a budget, and reports whether it did.
func (c *runningClock) stopIfUnused() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.budgets == 0 {
		c.measuredAt, c.until = time.Time{}, 0
	}
	return c.budgets == 0
}

// run advances the clock until no budget needs it.
func (c *runningClock) run() {
	for needed := true; needed; {
		select {
		case <-c.unused:
			if c.stopIfUnused() {
				return
			}
		case <-time.After(RunningTick):
		}
		c.mu.Lock()
		woke := time.Now()
		c.yieldedAt = woke
		c.mu.Unlock()
		c.yield()
		c.mu.Lock()
		now := time.Now()
		c.total += min(woke.Sub(c.measuredAt), maxSleep) + min(now.Sub(woke), c.tolerance)
		c.cpuWait += max(now.Sub(woke)-c.tolerance, 0)
		c.measuredAt, c.yieldedAt = now, time.Time{}
		if needed = c.budgets > 0 && c.total < c.until; !needed {
			c.measuredAt, c.until = time.Time{}, 0
		}
		c.mu.Unlock()
	}
}

// Budget is the running time that cancelled work has to return.
type Budget struct {
	clock         *runningClock
	end           time.Duration // on clock
	due           time.Time     // when it ends if the process is not delayed
	starvedBefore time.Duration // on clock, when it started
}

// StartBudget starts a budget of d. The caller must call Stop once.
func (h *Holder) StartBudget(d time.Duration) *Budget {
	c := &h.running
	c.mu.Lock()
	defer c.mu.Unlock()
	b := &Budget{clock: c, end: c.now() + d, due: time.Now().Add(d), starvedBefore: c.starved()}
	c.budgets++
	c.until = max(c.until, b.end)
	if c.measuredAt.IsZero() {
		c.measuredAt = time.Now()
		go c.run()
	}
	return b
}

// Stop ends the use of b, which may be nil.
func (b *Budget) Stop() {
	if b != nil {
		b.clock.mu.Lock()
		defer b.clock.mu.Unlock()
		if b.clock.budgets--; b.clock.budgets == 0 {
			syncutil.Notify(b.clock.unused)
		}
	}
}

// Left returns the running time that remains. It passes no faster than that of a timer.
func (b *Budget) Left() time.Duration {
	b.clock.mu.Lock()
	defer b.clock.mu.Unlock()
	return b.end - b.clock.now()
}

// Starved returns the part of Left that is due to a lack of CPU rather than to a pause.
func (b *Budget) Starved() time.Duration {
	b.clock.mu.Lock()
	defer b.clock.mu.Unlock()
	return b.clock.starved() - b.starvedBefore
}

// Owed returns how long to wait before asking again if a pause or starvation has kept the work
// from using the budget, and otherwise 0.
func (b *Budget) Owed() time.Duration {
	if left := b.Left(); left > 0 && left-time.Until(b.due) > b.clock.tolerance {
		return max(left, RunningTick)
	}
	return 0
}

// SleepRunning waits for d of running time, or until ctx is done.
func (h *Holder) SleepRunning(ctx context.Context, d time.Duration) error {
	b := h.StartBudget(d)
	defer b.Stop()
	for ; d > 0; d = b.Owed() {
		if err := syncutil.Sleep(ctx, d); err != nil {
			return err
		}
	}
	return nil
}
