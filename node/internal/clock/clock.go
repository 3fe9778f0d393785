package clock

import (
	"context"
	"sync"
	"time"
)

// Clock is the one source of time of a node; nothing that a lease rests on
// reads another. Instants are durations since a fixed moment on a clock that
// also runs while the machine sleeps: Go's monotonic clock stands still then
// (golang/go#24595), so a lease measured on it would outlive its TTL.
type Clock interface {
	// Boot is the present instant.
	Boot() time.Duration
	// Mono runs with boot but for the time the machine sleeps.
	Mono() time.Duration
	// Wall is only shown, stamped or compared with itself.
	Wall() time.Time
	// NewTimer returns an NewTimer that is not set.
	NewTimer() *Timer
	// Ticks sends about every d and at once after a sleep; stop ends it.
	Ticks(d time.Duration) (c <-chan struct{}, stop func())
	// Jumped has all timerSet look at the clock again.
	Jumped()
}

// timerSet keeps the timerSet of one clock, so that they can be set anew when the
// clock jumps.
type timerSet struct {
	boot func() time.Duration
	// toGo turns a duration of this clock into one of Go's timers.
	toGo func(time.Duration) time.Duration

	mu      sync.Mutex
	pending map[*Timer]struct{} // those that are to ring
	frozen  bool
}

// Timer rings once, at an instant of its clock or soon after. It may be set
// again at any time; setting or stopping takes back a ring not yet received.
type Timer struct {
	set   *timerSet
	c     chan struct{}
	timer *time.Timer
	at    time.Duration
	armed bool // all under of.mu
}

func newTimerSet(boot func() time.Duration, toGo func(time.Duration) time.Duration) *timerSet {
	return &timerSet{boot: boot, toGo: toGo, pending: map[*Timer]struct{}{}}
}

func (s *timerSet) NewTimer() *Timer { return &Timer{set: s, c: make(chan struct{}, 1)} }

// Jumped sets every alarm anew by what the clock says now.
func (s *timerSet) Jumped() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for t := range s.pending {
		t.arm()
	}
}

// C is where the alarm is heard.
func (t *Timer) C() <-chan struct{} { return t.c }

// SetAt has the alarm ring at the instant, now if it has passed.
func (t *Timer) SetAt(at time.Duration) {
	t.set.mu.Lock()
	defer t.set.mu.Unlock()
	t.drain()
	t.at, t.armed = at, true
	t.set.pending[t] = struct{}{}
	t.arm()
}

func (t *Timer) Stop() {
	t.set.mu.Lock()
	defer t.set.mu.Unlock()
	t.drain()
	t.armed = false
	delete(t.set.pending, t)
	if t.timer != nil {
		t.timer.Stop()
	}
}

func (t *Timer) drain() {
	select {
	case <-t.c:
	default:
	}
}

// arm is called with of.mu held.
func (t *Timer) arm() {
	if t.set.frozen {
		return
	}
	d := t.set.toGo(max(0, t.at-t.set.boot()))
	if t.timer == nil {
		t.timer = time.AfterFunc(d, t.fire)
	} else {
		t.timer.Reset(d)
	}
}

// fire trusts only the clock: a timer of an earlier setting, or one that the
// rounding let go early, finds the instant not reached and waits on.
func (t *Timer) fire() {
	t.set.mu.Lock()
	defer t.set.mu.Unlock()
	switch {
	case !t.armed || t.set.frozen:
	case t.set.boot() < t.at:
		t.arm()
	default:
		t.armed = false
		delete(t.set.pending, t)
		select {
		case t.c <- struct{}{}:
		default:
		}
	}
}

// Sleep waits for d on the clock, or for ctx.
func Sleep(ctx context.Context, c Clock, d time.Duration) error {
	t := c.NewTimer()
	defer t.Stop()
	t.SetAt(c.Boot() + d)
	select {
	case <-t.C():
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// machineClock is the clock of the machine.
type machineClock struct {
	*timerSet
	base time.Time
}

func newMachineClock() *machineClock {
	return &machineClock{
		timerSet: newTimerSet(bootNow, func(d time.Duration) time.Duration { return d }),
		base:     time.Now(),
	}
}

func (c *machineClock) Boot() time.Duration { return bootNow() }
func (c *machineClock) Mono() time.Duration { return time.Since(c.base) }
func (c *machineClock) Wall() time.Time     { return time.Now() }

func (c *machineClock) Ticks(d time.Duration) (<-chan struct{}, func()) { return bootTicks(d) }

// goTicks is ticks on Go's own timers: after a sleep the next one comes up to
// d late.
func goTicks(d time.Duration) (<-chan struct{}, func()) {
	c := make(chan struct{}, 1)
	done := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		t := time.NewTicker(d)
		defer t.Stop()
		for {
			select {
			case <-t.C:
				select {
				case c <- struct{}{}:
				default:
				}
			case <-done:
				return
			}
		}
	})
	return c, sync.OnceFunc(func() { close(done); wg.Wait() })
}
