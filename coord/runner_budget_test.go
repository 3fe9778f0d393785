package coord_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/coord/coordtest"
)

// lateInstance is an instance whose session ends when the test says so.
type lateInstance struct {
	*coordtest.Instance
	ending, ended chan struct{}
	heldUp        atomic.Int64
}

func (i *lateInstance) SessionEnding(string) <-chan struct{} { return i.ending }
func (i *lateInstance) SessionEnded(string) <-chan struct{}  { return i.ended }
func (i *lateInstance) HeldUp() time.Duration                { return time.Duration(i.heldUp.Swap(0)) }

// Ensures that work gets its time to stop as running time, and no extra time without a pause.
func TestRunner_StopBudgetIsRunningTime(t *testing.T) {
	const ms, s = time.Millisecond, time.Second
	end := func(i *lateInstance, notice time.Duration) {
		close(i.ending)
		time.Sleep(notice)
		close(i.ended)
	}
	cut := func(toldAfter, notice time.Duration) func(*lateInstance) {
		return func(i *lateInstance) {
			i.Cut()
			time.Sleep(toldAfter)
			end(i, notice)
		}
	}
	for _, c := range []struct {
		name  string
		fault func(*lateInstance)
		// The first delays waits for the CPU after the cancellation each take delay.
		delays int
		delay  time.Duration
		exit   time.Duration // from the cancellation
	}{
		{name: "no pause", fault: cut(8*s, s), exit: s},
		{name: "ordinary scheduling", fault: cut(8*s+20*ms, 980*ms), delays: 1000, delay: 30 * ms, exit: 980 * ms},
		{name: "session closed without a pause", fault: func(i *lateInstance) { end(i, 0) }, exit: 0},
		{name: "told late", fault: cut(8700*ms, 300*ms), exit: s},
		{name: "told after the deadline", fault: cut(time.Minute, 0), exit: s},
		{name: "suspend", fault: func(i *lateInstance) { i.heldUp.Store(int64(time.Hour)); end(i, 0) }, exit: s},
		{name: "suspend after it was told", fault: func(i *lateInstance) {
			time.AfterFunc(100*ms, func() { i.heldUp.Store(int64(time.Hour)) })
			end(i, 200*ms)
		}, exit: s},
		{name: "pause after it was told", fault: cut(8*s, s), delays: 1, delay: 20 * s, exit: 20900 * ms},
		{name: "repeated pauses", fault: cut(time.Minute, 0), delays: 3, delay: 20 * s, exit: 60700 * ms},
		{name: "starved", fault: cut(8*s, s), delays: 1000, delay: 2 * s, exit: 20050 * ms},
		{name: "pause during the kill timeout", fault: func(i *lateInstance) { i.Leave() }, delays: 1, delay: 4 * s, exit: 6900 * ms},
	} {
		t.Run(c.name, func(t *testing.T) {
			bubble(t, coordtest.Timing{KillTimeout: 3 * s}, func(t *testing.T, w *coordtest.World) {
				a := &lateInstance{Instance: w.Join("a"), ending: make(chan struct{}), ended: make(chan struct{})}
				defer coord.SetYield(a, func() {
					if c.delays--; c.delays >= 0 {
						time.Sleep(c.delay)
					}
				})()
				exited, took := make(chan struct{}), make(chan time.Duration, 1)
				ra := run(t, coord.NewRunner(a, "k", func(ctx context.Context, _ *coord.Lease) error {
					<-ctx.Done()
					told := time.Now()
					<-exited
					took <- time.Since(told)
					return nil
				}, func(cfg *coord.RunnerConfig) {
					cfg.Restart, cfg.Stuck.WhileHeld = coord.RestartNever, coord.PolicyExit
					cfg.Stuck.Exit = func(int) { a.Crash(); close(exited) }
				}))
				synctest.Wait()
				go c.fault(a)
				// A budget that was extended is polled, so it can end slightly late.
				if got := <-took; got < c.exit || got > c.exit+c.delay/40 {
					t.Errorf("exited %v after the cancellation, want %v", got, c.exit)
				}
				_ = ra.stop()
			})
		})
	}
}
