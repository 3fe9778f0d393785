package coord_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/coordtest"
)

// lateInstance is an instance that is paused or starved when the test says so.
type lateInstance struct {
	*coordtest.Instance
	w      *coordtest.World
	heldUp atomic.Int64 // is reported once
}

func joinLate(w *coordtest.World) *lateInstance {
	i := &lateInstance{Instance: w.Join("a"), w: w}
	i.Hooks.HeldUp = func() time.Duration { return time.Duration(i.heldUp.Swap(0)) }
	return i
}

// end cancels the work of the session now, and ends the session after notice.
func (i *lateInstance) end(notice time.Duration) {
	session, _ := i.View().Instance(i.InstanceID())
	i.Holder().StopAll()
	time.Sleep(notice)
	i.w.Batch(&fsm.CloseSession{SessionId: session.ID, Reason: fsm.CloseClosed})
}

// cut cuts the instance off just after a keep-alive. Its session is then ending after 8 s and has ended
// after 9 s, but the instance notices nothing before toldAfter.
func (i *lateInstance) cut(toldAfter time.Duration) {
	i.Cut()
	thaw := i.Freeze()
	time.Sleep(toldAfter)
	thaw()
}

// Ensures that only a long pause postpones the exit after a lost lease, and that the other
// deadlines count running time.
func TestRunner_StopBudget(t *testing.T) {
	const ms, s = time.Millisecond, time.Second
	cut := func(toldAfter time.Duration) func(*lateInstance) {
		return func(i *lateInstance) { i.cut(toldAfter) }
	}
	pause := func(d time.Duration) func(*lateInstance) {
		return func(i *lateInstance) {
			i.heldUp.Store(int64(d))
			i.end(0)
		}
	}
	for _, c := range []struct {
		name  string
		fault func(*lateInstance)
		// The first delays waits for the CPU after the cancellation each take delay.
		delays int
		delay  time.Duration
		// When the policy applies, from the cancellation.
		exit, report time.Duration
	}{
		{name: "no pause", fault: cut(8 * s), exit: s, report: s},
		{name: "ordinary scheduling", fault: cut(8*s + 20*ms), delays: 1000, delay: 30 * ms, exit: 980 * ms, report: 980 * ms},
		{name: "session closed without a pause", fault: func(i *lateInstance) { i.end(0) }},
		{name: "told late", fault: cut(8700 * ms), exit: 300 * ms, report: s},
		{name: "told after the deadline", fault: cut(time.Minute), exit: 0, report: s},
		{name: "pause of two budgets", fault: pause(2 * s), exit: 0, report: s},
		{name: "longer pause", fault: pause(2*s + ms), exit: s, report: s},
		{name: "suspend after it was told", fault: func(i *lateInstance) {
			time.AfterFunc(100*ms, func() { i.heldUp.Store(int64(time.Hour)) })
			i.end(200 * ms)
		}, exit: s, report: s},
		{name: "one long wait for the CPU", fault: cut(8 * s), delays: 1, delay: 20 * s, exit: s, report: 20900 * ms},
		{name: "starved", fault: cut(8 * s), delays: 1000, delay: 2 * s, exit: s, report: 20050 * ms},
		{name: "starved after a pause", fault: pause(time.Hour), delays: 3, delay: 20 * s, exit: s, report: 60700 * ms},
		{name: "busy after a pause", fault: pause(time.Hour), delays: 1000, delay: 400 * ms, exit: s, report: 4090 * ms}, // the first poll after ten waits
		{name: "starved during the kill timeout", fault: func(i *lateInstance) { i.Leave() }, delays: 1, delay: 4 * s, exit: 6900 * ms, report: 6900 * ms},
	} {
		for policy, want := range map[coord.Policy]time.Duration{coord.PolicyExit: c.exit, coord.PolicyReport: c.report} {
			t.Run(c.name+"/"+policy.String(), func(t *testing.T) {
				bubble(t, coordtest.Timing{KillTimeout: 3 * s}, func(t *testing.T, w *coordtest.World) {
					a := joinLate(w)
					applied, took := make(chan struct{}), make(chan time.Duration, 1)
					delays := c.delays
					a.Hooks.Yield = func() {
						if delays--; delays >= 0 {
							time.Sleep(c.delay)
						}
					}
					ra := run(t, coord.NewRunner(a, "k", func(ctx context.Context, _ *coord.Lease) error {
						<-ctx.Done()
						told := time.Now()
						<-applied
						took <- time.Since(told)
						return nil
					}, func(cfg *coord.RunnerConfig) {
						cfg.Restart, cfg.Stuck.WhenLost = coord.RestartNever, policy
						apply := sync.OnceFunc(func() { close(applied) })
						if policy == coord.PolicyExit {
							cfg.Stuck.WhileHeld, cfg.Stuck.Exit = policy, func(int) { apply() }
						} else {
							cfg.Hooks.Stuck = func(coord.StuckRun) { apply() }
						}
					}))
					synctest.Wait()
					var faulting sync.WaitGroup
					faulting.Go(func() { c.fault(a) })
					// A budget that was extended is polled, so it can end slightly late.
					if got := <-took; got < want || got > want+min(c.delay/40, want/20) {
						t.Errorf("applied %v after the cancellation, want %v", got, want)
					}
					_ = ra.stop()
					faulting.Wait()
					time.Sleep(c.delay) // the last wait for the CPU
				})
			})
		}
	}
}

// Ensures that work survives a long pause behind a wrapper of the node.
func TestRunner_PauseBehindWrapper(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		a := joinLate(w)
		ra := run(t, coord.NewRunner(struct{ coord.Cluster }{a}, "k", func(ctx context.Context, _ *coord.Lease) error {
			<-ctx.Done()
			time.Sleep(900 * time.Millisecond)
			return nil
		}, func(cfg *coord.RunnerConfig) { cfg.Stuck.Exit = func(int) { t.Error("the process exited") } }))
		synctest.Wait()
		a.heldUp.Store(int64(13 * time.Second))
		a.cut(13 * time.Second)
		synctest.Wait()
		equal(t, ra.stop(), nil, "Run")
		equal(t, ra.r.Status().Runs, 1, "runs")
	})
}
