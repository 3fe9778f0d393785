// The tests of this file run in a bubble.

package coord_test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/coordtest"
)

// slowInstance delays the steps between a grant and its work, and the commands that end a grant.
type slowInstance struct {
	*coordtest.Instance
	claim, begin, check, join time.Duration
	onRelease                 func()
}

func (i *slowInstance) View() *fsm.View {
	if i.check > 0 && bytes.Contains(debug.Stack(), []byte("(*stopController).check")) {
		time.Sleep(i.check)
	}
	return i.Instance.View()
}

func (i *slowInstance) Submit(ctx context.Context, op fsm.Op) (*fsm.Result, error) {
	if r, ok := op.(*fsm.Release); ok && r.Key == "g/x" && i.onRelease != nil {
		i.onRelease()
	}
	if _, ok := op.(*fsm.JoinGroup); ok {
		time.Sleep(i.join)
	}
	return i.Instance.Submit(ctx, op)
}

// grantChecker runs periodic work that fails the test if the leader ends its grant before it returns.
type grantChecker struct {
	t    *testing.T
	w    *coordtest.World
	log  bytes.Buffer // warnings
	runs atomic.Int32 // of the workload x
}

func (gc *grantChecker) join(c coord.Cluster, prepare time.Duration, keys ...string) (co *coord.Coordinator, stop func()) {
	co, err := coord.NewCoordinator(c, coord.Group{Name: "g", Workloads: works(keys...)}, func(_ context.Context, w coord.Workload, l *coord.Lease) error {
		if w.Key == "x" {
			gc.runs.Add(1)
		}
		time.Sleep(400 * time.Millisecond)
		if held, ok := gc.w.View().Lease(l.Key()); !ok || held.Token != l.Token() {
			gc.t.Errorf("the grant of %s ended under its work", l.Key())
		}
		return nil
	}, func(cfg *coord.CoordinatorConfig) {
		cfg.RestartDelay = time.Second
		cfg.Logger = slog.New(slog.NewTextHandler(&gc.log, &slog.HandlerOptions{Level: slog.LevelWarn}))
		cfg.Stuck.Exit = func(int) { gc.t.Error("the process exited") }
		cfg.Prepare = func(context.Context, coord.Workload) error { time.Sleep(prepare); return nil }
	})
	if err != nil {
		gc.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(gc.t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { equal(gc.t, co.Run(ctx), nil, "Run") })
	return co, func() { cancel(); wg.Wait() }
}

// Ensures that no work starts under a grant that is being given up, whichever step is late.
func TestAdmit_GrantIsGivenUp(t *testing.T) {
	const ms = time.Millisecond
	// Each scenario is run for offsets that cover one period of the work.
	for name, scenario := range map[string]func(gc *grantChecker, a *slowInstance, offset time.Duration){
		"unclaimed": func(gc *grantChecker, a *slowInstance, offset time.Duration) {
			a.claim = 500*ms + offset
			a.Lag(300 * ms)
			_, stop := gc.join(a, 0, "x")
			defer stop()
			settle()
			settle()
			if gc.runs.Load() == 0 && a.Calls("Release") == 0 {
				gc.t.Error("x was neither run nor released")
			}
		},
		"declined": func(gc *grantChecker, a *slowInstance, offset time.Duration) {
			a.join = 300 * ms
			co, stop := gc.join(a, 0, "other")
			defer stop()
			declare := func(keys ...string) {
				equal(gc.t, co.Update(coord.Group{Name: "g", Workloads: works(keys...)}), nil, "Update")
			}
			var once sync.Once
			a.onRelease = func() {
				once.Do(func() { declare("other", "x") })
				time.Sleep(offset)
			}
			time.Sleep(20 * time.Second)
			// x is removed before its grant arrives, and returns while that grant is being declined.
			declare("other", "x")
			time.Sleep(100 * ms)
			declare("other")
			time.Sleep(20 * time.Second)
			if gc.runs.Load() == 0 {
				gc.t.Error("x never ran")
			}
		},
		"session closed": func(gc *grantChecker, a *slowInstance, offset time.Duration) {
			_, stop := gc.join(a, 0, "x")
			settle()
			successor := &grantChecker{t: gc.t, w: gc.w}
			_, stopSuccessor := successor.join(gc.w.Join("b"), 3*time.Second, "x")
			defer stopSuccessor()
			time.Sleep(5*time.Second + offset)
			a.Lag(300 * ms)
			a.Leave()
			settle()
			stop()
			if gc.runs.Load() == 0 || successor.runs.Load() == 0 {
				gc.t.Error("x did not run on both instances")
			}
			equal(gc.t, gc.log.String(), "", "warnings")
		},
	} {
		for _, late := range []slowInstance{{}, {check: ms}, {begin: 150 * ms}, {begin: 150 * ms, check: 200 * ms}} {
			t.Run(fmt.Sprintf("%s/begin=%v,check=%v", name, late.begin, late.check), func(t *testing.T) {
				for offset := time.Duration(0); offset < 1500*ms && !t.Failed(); offset += 130 * ms {
					bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
						a := late
						a.Instance = w.Join("a")
						a.Hooks.BeforeClaim = func() { time.Sleep(a.claim) }
						a.Hooks.BeforeBegin = func() { time.Sleep(a.begin) }
						scenario(&grantChecker{t: t, w: w}, &a, offset)
					})
				}
			})
		}
	}
}

// Ensures that periodic work continues on a closing node until its successor has prepared.
func TestAdmit_WorkContinuesDuringHandover(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		a, owner, successor := w.Join("a"), &grantChecker{t: t, w: w}, &grantChecker{t: t, w: w}
		_, stop := owner.join(a, 0, "x")
		defer stop()
		defer run(t, coord.NewRunner(a, "keeps the session open", untilDone)).stop()
		settle()
		_, stopSuccessor := successor.join(w.Join("b"), 8*time.Second, "x")
		defer stopSuccessor()
		settle()
		before := owner.runs.Load()
		a.Leave()
		time.Sleep(7 * time.Second)
		equal(t, owner.runs.Load()-before, 5, "runs while the successor prepares")
	})
}

// Ensures that a Coordinator leaves its group although the session is briefly invalid. Otherwise
// the next one could run a grant whose release is still in flight.
func TestAdmit_StoppedCoordinatorLeavesNoGrant(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		a := w.Join("a")
		_, stop := (&grantChecker{t: t, w: w}).join(a, 0, "x")
		settle()
		var leaves atomic.Int32
		var suspendedAt atomic.Int64
		a.FaultKeepAlives(func() coordtest.Fault {
			if time.Since(time.Unix(0, suspendedAt.Load())) < 300*time.Millisecond {
				return coordtest.Refuse
			}
			return coordtest.None
		})
		a.Fault(func(op coordtest.Op) coordtest.Fault {
			if kind := coordtest.Kind(op); kind == "Release" || kind == "LeaveGroup" && leaves.Add(1) == 1 {
				suspendedAt.Store(time.Now().UnixNano())
				a.Suspend()
				return coordtest.Doubt
			}
			return coordtest.None
		})
		stop()
		if l, ok := a.View().Lease("g/x"); ok && l.State == fsm.Held {
			t.Error("the grant can still start work")
		}
	})
}

// Ensures that work does not count as failed if admit is the first to notice a lost session.
func TestAdmit_LostSessionIsNoFailure(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		a := w.Join("a")
		var cut atomic.Bool
		a.Hooks.BeforeBegin = func() {
			if cut.Load() {
				time.Sleep(10 * time.Second)
			}
		}
		gc := &grantChecker{t: t, w: w}
		_, stop := gc.join(a, 0, "x")
		settle()
		a.Cut()
		defer a.Freeze()() // no timer signals the end of the session
		cut.Store(true)
		var releases atomic.Int32
		a.Fault(func(op coordtest.Op) coordtest.Fault {
			if r, ok := op.(*fsm.Release); ok && r.Key == "g/x" {
				releases.Add(1)
				equal(t, r.Failure, "", "failure")
			}
			return coordtest.None
		})
		time.Sleep(20 * time.Second)
		lost := releases.Load() > 0
		stop()
		if log := gc.log.String(); strings.Contains(log, "run failed") || !lost {
			t.Errorf("want a lost lease (%v) and no failure, got:\n%s", lost, log)
		}
	})
}
