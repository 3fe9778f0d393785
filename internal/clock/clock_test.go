package clock

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// The system clock advances, and its timers and ticks fire.
func TestClock_Machine(t *testing.T) {
	c := newMachineClock()
	before := c.Boot()
	timer := c.NewTimer()
	timer.SetAt(before + 2*time.Millisecond)
	<-timer.C()
	if got := c.Boot() - before; got < 2*time.Millisecond {
		t.Errorf("fired after %v, want 2ms or later", got)
	}
	ticks, stop := c.Ticks(time.Millisecond)
	<-ticks
	<-ticks
	stop()
	timer.SetAt(c.Boot() + time.Hour)
	timer.Stop()
	if n := len(c.timerSet.pending); n != 0 {
		t.Errorf("%d timers are set after stop", n)
	}
}

// A fake clock's timers follow its rate, not the bubble's.
func TestClock_Rate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := NewFake(1.25, time.Hour)
		if got := c.Boot(); got != time.Hour {
			t.Errorf("starts at %v, want 1h", got)
		}
		began := time.Now()
		timer := c.NewTimer()
		timer.SetAt(time.Hour + 10*time.Second)
		<-timer.C()
		if got := time.Since(began); got != 8*time.Second {
			t.Errorf("10s of a clock that gains a quarter took %v, want 8s", got)
		}
		c.SetRate(0.5)
		timer.SetAt(c.Boot() + time.Second)
		<-timer.C()
		if got := time.Since(began); got != 10*time.Second {
			t.Errorf("at half rate 1s took %v, want 2s", got-8*time.Second)
		}
	})
}

// A suspend moves boot and wall time and fires the timers that became due. A step of the wall
// clock moves nothing else.
func TestClock_Jumps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := NewFake(1, 0)
		boot, mono, wall := c.Boot(), c.Mono(), c.Wall()
		timer := c.NewTimer()
		timer.SetAt(boot + 20*time.Second)
		c.Suspend(30 * time.Second)
		<-timer.C()
		if got := c.Boot() - boot; got != 30*time.Second {
			t.Errorf("boot moved by %v, want 30s", got)
		}
		if got := c.Mono() - mono; got != 0 {
			t.Errorf("mono moved by %v, want 0", got)
		}
		if got := c.Wall().Sub(wall); got != 30*time.Second {
			t.Errorf("wall moved by %v, want 30s", got)
		}
		c.StepWall(-time.Hour)
		if got := c.Wall().Sub(wall); got != 30*time.Second-time.Hour {
			t.Errorf("wall moved by %v after a step of -1h", got)
		}
		if got := c.Boot() - boot; got != 30*time.Second {
			t.Errorf("boot moved with the wall clock, by %v", got)
		}
	})
}

// Frozen timers wait for Thaw, like those of a stopped process.
func TestClock_Freeze(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := NewFake(1, 0)
		timer := c.NewTimer()
		timer.SetAt(time.Second)
		c.Freeze()
		time.Sleep(5 * time.Second)
		if syncutil.IsClosed(timer.C()) {
			t.Fatal("fired while frozen")
		}
		c.Thaw()
		<-timer.C()
		if got := c.Boot(); got != 5*time.Second {
			t.Errorf("fired at %v, want 5s", got)
		}
	})
}

// The detector distinguishes a suspend from a wall clock step, and reports each once.
func TestSuspendDetector(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := NewFake(1, 0)
		d := NewSuspendDetector(c)
		check := func(wantSlept, wantStepped time.Duration) {
			t.Helper()
			time.Sleep(SuspendTick)
			if _, slept, stepped := d.Check(); slept != wantSlept || stepped != wantStepped {
				t.Errorf("slept %v, stepped %v; want %v and %v", slept, stepped, wantSlept, wantStepped)
			}
		}
		check(0, 0)
		time.Sleep(time.Hour)
		check(0, 0)
		c.Suspend(30 * time.Second)
		check(30*time.Second, 0)
		check(0, 0)
		c.StepWall(time.Hour)
		check(0, time.Hour)
		check(0, 0)
		c.StepWall(-2 * time.Hour)
		check(0, -2*time.Hour)
		c.StepWall(300 * time.Millisecond) // an adjustment, not a step
		check(0, 0)
	})
}
