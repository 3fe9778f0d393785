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
	// Jumped has all alarms look at the clock again.
	Jumped()
}

// alarms keeps the alarms of one clock, so that they can be set anew when the
// clock jumps.
type alarms struct {
	boot func() time.Duration
	// toGo turns a duration of this clock into one of Go's timers.
	toGo func(time.Duration) time.Duration

	mu     sync.Mutex
	set    map[*Timer]struct{} // those that are to ring
	frozen bool
}

// Timer rings once, at an instant of its clock or soon after. It may be set
// again at any time; setting or stopping takes back a ring not yet received.
type Timer struct {
	of    *alarms
	c     chan struct{}
	timer *time.Timer
	at    time.Duration
	armed bool // all under of.mu
}

func newAlarms(boot func() time.Duration, toGo func(time.Duration) time.Duration) *alarms {
	return &alarms{boot: boot, toGo: toGo, set: map[*Timer]struct{}{}}
}

func (s *alarms) NewTimer() *Timer { return &Timer{of: s, c: make(chan struct{}, 1)} }

// Jumped sets every alarm anew by what the clock says now.
func (s *alarms) Jumped() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for a := range s.set {
		a.arm()
	}
}

// C is where the alarm is heard.
func (a *Timer) C() <-chan struct{} { return a.c }

// SetAt has the alarm ring at the instant, now if it has passed.
func (a *Timer) SetAt(at time.Duration) {
	a.of.mu.Lock()
	defer a.of.mu.Unlock()
	a.drain()
	a.at, a.armed = at, true
	a.of.set[a] = struct{}{}
	a.arm()
}

func (a *Timer) Stop() {
	a.of.mu.Lock()
	defer a.of.mu.Unlock()
	a.drain()
	a.armed = false
	delete(a.of.set, a)
	if a.timer != nil {
		a.timer.Stop()
	}
}

func (a *Timer) drain() {
	select {
	case <-a.c:
	default:
	}
}

// arm is called with of.mu held.
func (a *Timer) arm() {
	if a.of.frozen {
		return
	}
	d := a.of.toGo(max(0, a.at-a.of.boot()))
	if a.timer == nil {
		a.timer = time.AfterFunc(d, a.fire)
	} else {
		a.timer.Reset(d)
	}
}

// fire trusts only the clock: a timer of an earlier setting, or one that the
// rounding let go early, finds the instant not reached and waits on.
func (a *Timer) fire() {
	a.of.mu.Lock()
	defer a.of.mu.Unlock()
	switch {
	case !a.armed || a.of.frozen:
	case a.of.boot() < a.at:
		a.arm()
	default:
		a.armed = false
		delete(a.of.set, a)
		select {
		case a.c <- struct{}{}:
		default:
		}
	}
}

// Sleep waits for d on the clock, or for ctx.
func Sleep(ctx context.Context, c Clock, d time.Duration) error {
	a := c.NewTimer()
	defer a.Stop()
	a.SetAt(c.Boot() + d)
	select {
	case <-a.C():
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// machineClock is the clock of the machine.
type machineClock struct {
	*alarms
	base time.Time
}

func newMachineClock() *machineClock {
	return &machineClock{
		alarms: newAlarms(bootNow, func(d time.Duration) time.Duration { return d }),
		base:   time.Now(),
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
