package coord

import (
	"context"
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
)

const (
	// runningTick is how long a runningClock sleeps between two measurements.
	runningTick = 5 * time.Millisecond
	// maxSleep is the most that such a sleep counts for. The process was paused for the rest of it.
	maxSleep = 2 * runningTick
)

// runningClock measures running time: the time in which the goroutines of this process were able
// to run. It advances only while a budget needs it.
type runningClock struct {
	// tolerance is the longest delay that counts as ordinary scheduling.
	tolerance time.Duration
	// yield waits behind all runnable goroutines, as one that was preempted or has read from the
	// network does. A timer alone would miss that wait, because Go runs its goroutine first.
	yield func()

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

// run advances the clock until no budget needs it or quit is closed.
func (c *runningClock) run(quit <-chan struct{}) {
	for needed := true; needed; {
		select {
		case <-quit:
			return
		case <-time.After(runningTick):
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

// budget is the running time that cancelled work has to return.
type budget struct {
	clock         *runningClock
	end           time.Duration // on clock
	due           time.Time     // when it ends if the process is not delayed
	starvedBefore time.Duration // on clock, when it started
}

// startBudget starts a budget of d. The caller must call stop once.
func (mon *sessionMonitor) startBudget(d time.Duration) *budget {
	c := &mon.running
	c.mu.Lock()
	defer c.mu.Unlock()
	b := &budget{clock: c, end: c.now() + d, due: time.Now().Add(d), starvedBefore: c.starved()}
	c.budgets++
	c.until = max(c.until, b.end)
	if c.measuredAt.IsZero() {
		c.measuredAt = time.Now()
		mon.work.Go(func() { c.run(mon.quit) })
	}
	return b
}

// stop ends the use of b, which may be nil.
func (b *budget) stop() {
	if b != nil {
		b.clock.mu.Lock()
		defer b.clock.mu.Unlock()
		b.clock.budgets--
	}
}

// left returns the running time that remains. It passes no faster than that of a timer.
func (b *budget) left() time.Duration {
	b.clock.mu.Lock()
	defer b.clock.mu.Unlock()
	return b.end - b.clock.now()
}

// starved returns the part of left that is due to a lack of CPU rather than to a pause.
func (b *budget) starved() time.Duration {
	b.clock.mu.Lock()
	defer b.clock.mu.Unlock()
	return b.clock.starved() - b.starvedBefore
}

// owed returns how long to wait before asking again if a pause or starvation has kept the work
// from using the budget, and otherwise 0.
func (b *budget) owed() time.Duration {
	if left := b.left(); left > 0 && left-time.Until(b.due) > b.clock.tolerance {
		return max(left, runningTick)
	}
	return 0
}

// sleepRunning waits for d of running time, or until ctx is done.
func (mon *sessionMonitor) sleepRunning(ctx context.Context, d time.Duration) error {
	b := mon.startBudget(d)
	defer b.stop()
	for ; d > 0; d = b.owed() {
		if err := syncutil.Sleep(ctx, d); err != nil {
			return err
		}
	}
	return nil
}
