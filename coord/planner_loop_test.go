package coord_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/coordtest"
	"github.com/miwnode/miwnode/internal/testing/testenv"
)

// plans counts the plans in the events from some entry on.
func plans(t *testing.T, w *coordtest.World, since uint64) (n int) {
	t.Helper()
	events, whole := w.View().Events(fsm.AfterRevision(since))
	if !whole {
		t.Fatal("events are missing")
	}
	for e := range events {
		if e.Type == fsm.EventGroupPlanned {
			n++
		}
	}
	return n
}

// planning sets how groups are planned.
func planning(p coord.Planning) func(*coord.CoordinatorConfig) {
	return func(c *coord.CoordinatorConfig) { c.Planning = p }
}

// pinOf pins a workload.
func pinOf(workload, instance string) *fsm.SetPin {
	return &fsm.SetPin{Group: "g", Workload: workload, InstanceId: instance, By: "op", Reason: "big disk"}
}

// planningOf returns the group's current planner and its status.
func planningOf(members ...*member) (who string, s coord.PlannerStatus) {
	for _, a := range members {
		if st := a.co.Status().Planner; st.Leading {
			who, s = a.name, st
		}
	}
	return who, s
}

// A planner that keeps its lease through a bar on grants makes up for its skipped plans.
func TestPlanner_AfterGrantBar(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: many(4)})
		after := func(what, want string) {
			t.Helper()
			time.Sleep(5 * time.Second)
			equal(t, m.watch.count(), want, "running after "+what)
		}
		m.join("a")
		after("the start", "a 4")
		do(t, w, &fsm.BarGrants{BarMs: time.Hour.Milliseconds(), Reason: "the cluster is new"})
		m.join("b")
		after("a join under the bar", "a 4")
		do(t, w, &fsm.ResumeGrants{Term: max(1, w.View().Cluster().LeaderTerm)})
		after("grants resume", "a 2, b 2")
		do(t, w, &fsm.RaiseTokens{TokenFloor: 1 << 50})
		after("tokens were raised", "a 2, b 2")
		for l := range w.View().Leases("", "") {
			if l.Token <= 1<<50 {
				t.Errorf("%s still has token %d", l.Key, l.Token)
			}
		}
	})
}

// fullState drops the grants from each plan until a given time, as a state at its budget does.
type fullState struct {
	*coordtest.Instance
	until time.Time
}

func (s fullState) Submit(ctx context.Context, op fsm.Op) (*fsm.Result, error) {
	if plan, ok := op.(*fsm.PlanGroup); ok && time.Now().Before(s.until) {
		plan.Assignments = nil
	}
	return s.Instance.Submit(ctx, op)
}

// Ensures that skipped grants are retried, although nothing in the group changes when there is room.
func TestPlanner_RetriesSkippedGrants(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		var runs atomic.Int32
		c := fullState{w.Join("a"), time.Now().Add(time.Minute)}
		co, err := coord.NewCoordinator(c, coord.Group{Name: "g", Workloads: many(4)}, func(ctx context.Context, _ coord.Workload, _ *coord.Lease) error {
			runs.Add(1)
			<-ctx.Done()
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		done := make(chan error)
		go func() { done <- co.Run(t.Context()) }()
		t.Cleanup(func() { <-done })
		time.Sleep(59 * time.Second)
		equal(t, runs.Load(), 0, "runs while the state is full")
		equal(t, w.Entries() < 30, true, "the retries are infrequent")
		time.Sleep(7 * time.Second)
		equal(t, runs.Load(), 4, "runs once there is room")
	})
}

// Ensures that a fleet of three has ten thousand workloads running within a few
// entries of the log.
func TestPlanner_TenThousand(t *testing.T) {
	if testing.Short() {
		t.Skip("simulates a large cluster; runs without -short")
	}
	bubble(t, coordtest.Timing{Latency: time.Millisecond}, func(t *testing.T, w *coordtest.World) {
		m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: many(10_000)})
		start, entries := time.Now(), w.Entries()
		var members []*member
		for _, name := range []string{"a", "b", "c"} {
			members = append(members, m.join(name))
		}
		for m.watch.count() != "a 3334, b 3333, c 3333" {
			time.Sleep(50 * time.Millisecond)
			if time.Since(start) > 10*time.Second {
				t.Fatalf("running after %v: %s", time.Since(start), m.watch.count())
			}
		}
		if d := time.Since(start); d > 3*time.Second {
			t.Errorf("all run after %v", d)
		}
		if n := w.Entries() - entries; n > 100 {
			t.Errorf("it took %d entries", n)
		} else {
			t.Logf("all run after %v (%v of them settling), %d entries", time.Since(start), coord.DefaultSettle, n)
		}
		entries = w.Entries()
		time.Sleep(10 * time.Minute)
		equal(t, w.Entries()-entries, 0, "entries while nothing changes")
		for _, a := range members {
			a.stop()
		}
		for _, a := range members {
			<-a.done
		}
		equal(t, w.View().LeaseCount(), 0, "leases left")
		m.watch.check(t)
	})
}

// Ensures that a large fleet costs nothing while nothing changes.
func TestPlanner_IdleFleet(t *testing.T) {
	testenv.SkipSlow(t)
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: many(1000), MaxMoves: 1000})
		for _, name := range []string{"a", "b", "c", "d", "e"} {
			m.join(name)
		}
		settle()
		clients := make([]*coordtest.Client, 195)
		for i := range clients {
			clients[i] = w.Client(fmt.Sprintf("client%03d", i))
			do(t, w, &fsm.JoinGroup{Group: "g", SessionId: clients[i].SessionID(), All: true})
		}
		time.Sleep(time.Minute)
		for _, c := range clients {
			if n := len(c.Leases()); n != 5 {
				t.Errorf("%s has %d workloads", c.InstanceID(), n)
			}
		}
		entries := w.Entries()
		time.Sleep(10 * time.Minute)
		equal(t, w.Entries()-entries, 0, "entries in ten minutes")
	})
}

// Ensures that the death of one of ten costs a session's TTL and touches nobody
// else's work.
func TestPlanner_CrashOfOneOfTen(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: many(100)})
		var members []*member
		for i := range 10 {
			members = append(members, m.join(fmt.Sprintf("i%d", i)))
		}
		time.Sleep(time.Minute)
		start := time.Now()
		m.crash(members[0]) // the first member, which is also the planner
		await(func() bool { return !strings.Contains(m.watch.count(), "i0") && total(&m.watch) == 100 })
		if d := time.Since(start); d < 8*time.Second || d > 10*time.Second {
			t.Errorf("all run after %v, want T and no more", d)
		}
		equal(t, begun(&m.watch, start), 10, "runs begun since")
		m.watch.check(t)
	})
}

// total is how many runs there are now.
func total(o *observer) (n int) {
	for _, keys := range o.byOwner() {
		n += len(keys)
	}
	return n
}

// begun counts the runs that began at some time or later.
func begun(o *observer, since time.Time) (n int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, runs := range o.runs {
		for _, r := range runs {
			if !r.start.Before(since) {
				n++
			}
		}
	}
	return n
}

// Ensures that rebalancing happens in batches with a cool-down, and that required moves do not
// wait for it.
func TestPlanner_MovesAreBounded(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: many(40), Rebalance: coord.RebalanceGraceful})
		m.work = finishing(3 * time.Second)
		a := m.join("a")
		settle()
		b := m.join("b")
		time.Sleep(2 * time.Second)
		equal(t, transferring(w), 4, "under way: a tenth")
		time.Sleep(3 * time.Second)
		equal(t, transferring(w), 4, "under way, after the first have moved")
		equal(t, m.watch.count(), "a 36, b 4", "runs")
		if err := w.Drain(a.InstanceID()); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		equal(t, transferring(w), 36, "under way: all that leaves the draining one")
		settle()
		equal(t, m.watch.count(), "b 40", "runs")
		_ = b
		m.watch.check(t)
	})
}

func transferring(w *coordtest.World) (n int) {
	g, _ := w.View().Group("g")
	for x := range g.Workloads("") {
		if x.Status == fsm.StatusTransferring {
			n++
		}
	}
	return n
}

// Ensures that a successor prepares while the owner keeps running, so that preparation adds
// nothing to the gap.
func TestPlanner_Prepare(t *testing.T) {
	var tr trace
	prepare := func(takes time.Duration, fails *atomic.Bool) func(*coord.CoordinatorConfig) {
		return func(c *coord.CoordinatorConfig) {
			c.Prepare = func(ctx context.Context, x coord.Workload) error {
				tr.add("prepare %s", x.Key)
				select {
				case <-time.After(takes):
				case <-ctx.Done():
					tr.add("given up %s", x.Key)
					if !errors.Is(context.Cause(ctx), ctx.Err()) {
						t.Errorf("the cause %q does not match %q", context.Cause(ctx), ctx.Err())
					}
					return ctx.Err()
				}
				if fails != nil && fails.Load() {
					return errBroken
				}
				return nil
			}
		}
	}
	t.Run("well", func(t *testing.T) {
		bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
			m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: works("w1"), Assigner: placement.Primary{}}, prepare(2*time.Second, nil))
			a := m.join("a")
			b := m.join("b")
			settle()
			do(t, w, &fsm.MoveWorkload{Group: "g", Workload: "w1", ToInstance: b.InstanceID(), By: "op"})
			time.Sleep(1900 * time.Millisecond)
			equal(t, m.watch.running(), "a: w1", "who runs it while it is prepared")
			x, _ := group(t, w, "g").Workload("w1")
			equal(t, x.Preparing(), true, "preparing")
			equal(t, b.co.Status().Runs[0].State, coord.StatePreparing, "state at b")
			settle()
			runs := m.watch.of("g/w1")
			equal(t, runs[1].who, "b", "who runs it then")
			equal(t, runs[1].start.Sub(runs[0].end), 0, "gap")
			_ = a
			m.watch.check(t)
		})
	})
	t.Run("failing", func(t *testing.T) {
		bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
			var fails atomic.Bool
			m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: many(4), MaxMoves: 4}, prepare(0, &fails))
			m.join("a")
			settle()
			fails.Store(true)
			m.join("b")
			time.Sleep(30 * time.Second)
			equal(t, m.watch.count(), "a 4", "runs while nothing can be prepared")
			equal(t, total(&m.watch), 4, "runs")
			fails.Store(false)
			time.Sleep(5 * time.Minute)
			equal(t, m.watch.count(), "a 2, b 2", "runs once it can")
			m.watch.check(t)
		})
	})
	t.Run("taken back", func(t *testing.T) {
		bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
			m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: works("w1"), Assigner: placement.Primary{}}, prepare(time.Minute, nil))
			a := m.join("a")
			b := m.join("b")
			time.Sleep(2 * time.Minute)
			do(t, w, &fsm.MoveWorkload{Group: "g", Workload: "w1", ToInstance: b.InstanceID(), By: "op"})
			time.Sleep(time.Second)
			do(t, w, &fsm.MoveWorkload{Group: "g", Workload: "w1", ToInstance: a.InstanceID(), By: "op"})
			synctest.Wait()
			equal(t, tr.count("given up w1"), 1, "preparations given up")
			settle()
			equal(t, len(b.co.Status().Runs), 0, "posts left at b")
			equal(t, len(m.watch.of("g/w1")), 1, "runs")
			equal(t, statusOf(w, "g", "w1"), "active", "status")
		})
	})
	t.Run("forgotten", func(t *testing.T) {
		bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
			var tr trace
			m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: works("w1"), Assigner: placement.Primary{}}, prepare(0, nil))
			forget := func(name string) func(*coord.CoordinatorConfig) {
				return func(c *coord.CoordinatorConfig) {
					c.Forget = func(x coord.Workload) {
						tr.add("%s forgets %s, which it runs: %t", name, x.Key, strings.Contains(m.watch.running(), name+":"))
						panic("boom") // affects no other workload
					}
				}
			}
			a := m.joinWith("a", m.group, forget("a"))
			settle()
			b := m.joinWith("b", m.group, forget("b"))
			settle()
			equalLines(t, tr.all())
			_ = a.leave()
			settle()
			equalLines(t, tr.all(), "a forgets w1, which it runs: false")
			_ = b.leave()
			equalLines(t, tr.all(), "a forgets w1, which it runs: false", "b forgets w1, which it runs: false")
		})
	})
	t.Run("too slow", func(t *testing.T) {
		bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
			m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: works("w1", "w2"), MaxMoves: 2})
			m.joinWith("a", m.group)
			settle()
			m.joinWith("b", m.group, prepare(time.Hour, nil), func(c *coord.CoordinatorConfig) { c.PrepareTimeout = 10 * time.Second })
			time.Sleep(15 * time.Second)
			equal(t, m.watch.count(), "a 2", "runs")
			x, _ := group(t, w, "g").Workload("w1")
			if x.Failure == nil {
				x, _ = group(t, w, "g").Workload("w2")
			}
			equal(t, x.Failure.Error, "not ready within 10s", "failure")
		})
	})
}

// Ensures that a failing workload is retried elsewhere immediately, then with backoff, and
// that other workloads are unaffected.
func TestPlanner_FailingWorkload(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: many(4)}, planning(coord.Planning{Backoff: coord.Backoff{Jitter: -1}}))
		var broken atomic.Bool
		broken.Store(true)
		m.work = func(ctx context.Context, _ string, x coord.Workload, _ *coord.Lease) error {
			if x.Key == "w00000" && broken.Load() {
				panic("boom")
			}
			<-ctx.Done()
			return nil
		}
		m.join("a")
		m.join("b")
		settle()
		runs := m.watch.of("g/w00000")
		equal(t, len(runs), 4, "tries in five seconds")
		equal(t, runs[1].who != runs[0].who, true, "the second try is elsewhere")
		equal(t, runs[1].start.Sub(runs[0].end) < 50*time.Millisecond, true, "and at once")
		if wait := runs[3].start.Sub(runs[2].end); wait < 2*time.Second || wait > 2100*time.Millisecond {
			t.Errorf("it waited %v before the fourth", wait)
		}
		equal(t, statusOf(w, "g", "w00000"), "failed", "status")
		x, _ := group(t, w, "g").Workload("w00000")
		equal(t, x.Failure.Error, "panic: boom", "failure")
		broken.Store(false)
		time.Sleep(time.Minute)
		equal(t, statusOf(w, "g", "w00000"), "active", "status once it runs")
		time.Sleep(2 * time.Minute)
		x, _ = group(t, w, "g").Workload("w00000")
		equal(t, x.Failure == nil, true, "the failure is forgotten")
		for _, y := range many(4)[1:] {
			equal(t, m.starts(y.Key), 1, "runs of "+y.Key)
		}
		m.watch.check(t)
	})
}

// Ensures that a workload that fails on all instances but one comes to that one,
// and that one that fails everywhere is tried everywhere again.
func TestPlanner_FailingInstances(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: works("w1", "w2", "w3", "w4")}, planning(coord.Planning{Backoff: coord.Backoff{Jitter: -1}}))
		var all atomic.Bool
		all.Store(true)
		m.work = func(ctx context.Context, who string, x coord.Workload, _ *coord.Lease) error {
			if x.Key == "w1" && (who != "d" || all.Load()) {
				return errBroken
			}
			<-ctx.Done()
			return nil
		}
		for _, name := range []string{"a", "b", "c", "d"} {
			m.join(name)
		}
		time.Sleep(time.Minute)
		where := make(map[string]bool)
		runs := m.watch.of("g/w1")
		for _, r := range runs[:4] {
			where[r.who] = true
		}
		equal(t, len(where), 4, "instances of the first four tries")
		all.Store(false)
		time.Sleep(10 * time.Minute)
		equal(t, statusOf(w, "g", "w1"), "active", "status")
		tries := m.watch.of("g/w1")[len(runs):]
		equal(t, tries[len(tries)-1].who, "d", "where it runs")
		if len(tries) > 4 {
			t.Errorf("%d tries until it comes to the last instance", len(tries))
		}
	})
}

// Ensures that loads are even again after a failure has moved a workload, though
// nothing else has changed.
func TestPlanner_EvenAfterFailure(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: works("w1", "w2", "w3", "w4")}, planning(coord.Planning{Backoff: coord.Backoff{Jitter: -1}}))
		broken := make(chan struct{})
		m.work = func(ctx context.Context, who string, x coord.Workload, _ *coord.Lease) error {
			if x.Key == "w1" && who == "a" {
				<-broken
				return errBroken
			}
			<-ctx.Done()
			return nil
		}
		m.join("a")
		m.join("b")
		settle()
		equal(t, m.watch.running(), "a: w1 w3 | b: w2 w4", "runs")
		close(broken)
		settle()
		equal(t, m.watch.running(), "a: w3 | b: w1 w2 w4", "runs while w1 may fail again")
		time.Sleep(11 * time.Minute)
		equal(t, m.watch.running(), "a: w3 w4 | b: w1 w2", "runs after w1 has failed on a")
		m.watch.check(t)
	})
}

// Ensures that a workload that has run since it failed does not wait for that again
// when its owner dies.
func TestPlanner_OldFailuresDelayNoTakeOver(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: works("w1")}, planning(coord.Planning{Backoff: coord.Backoff{Initial: 20 * time.Second, Jitter: -1}}))
		var runs atomic.Int32
		m.work = func(ctx context.Context, _ string, _ coord.Workload, _ *coord.Lease) error {
			if runs.Add(1) <= 2 {
				return errBroken
			}
			<-ctx.Done()
			return nil
		}
		a := m.join("a")
		m.join("b")
		await(func() bool { return runs.Load() == 3 })
		equal(t, m.watch.running(), "a: w1", "runs after two failures")
		m.crash(a)
		time.Sleep(11 * time.Second)
		equal(t, m.watch.running(), "b: w1", "runs a TTL after the crash")
		m.watch.check(t)
	})
}

// Ensures that pins and pauses take effect and expire.
func TestPlanner_PinsAndPauses(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: works("w1", "w2", "w3", "w4")})
		a, b := m.join("a"), m.join("b")
		settle()
		equal(t, m.watch.running(), "a: w1 w3 | b: w2 w4", "runs")
		do(t, w, pinOf("w1", b.InstanceID()))
		settle()
		equal(t, m.watch.running(), "a: w3 w4 | b: w1 w2", "runs with a pin")
		do(t, w, &fsm.SetPause{Group: "g", Workload: "w1", Paused: true, By: "op", ExpiresInMs: 60_000})
		settle()
		equal(t, statusOf(w, "g", "w1"), "paused", "status")
		equal(t, slices.Contains(m.watch.byOwner()["b"], "w1"), false, "it runs")
		time.Sleep(time.Minute)
		equal(t, statusOf(w, "g", "w1"), "active", "status when the pause has run out")
		equal(t, slices.Contains(m.watch.byOwner()["b"], "w1"), true, "it runs where it is pinned to")
		m.crash(b)
		time.Sleep(15 * time.Second)
		equal(t, m.watch.running(), "a: w1 w2 w3 w4", "runs without b: better elsewhere than nowhere")
		_ = a
		m.watch.check(t)
	})
}

// Ensures that an instance that restarts within RestartGrace gets its workloads back, and that
// nothing else moves.
func TestPlanner_RestartGrace(t *testing.T) {
	for _, c := range []struct {
		name   string
		proved bool
		grace  time.Duration
		after  time.Duration
	}{
		{"its start proves the death", true, 0, 0},
		{"within the grace", false, 30 * time.Second, 15 * time.Second},
	} {
		t.Run(c.name, func(t *testing.T) {
			bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
				m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: many(9)}, planning(coord.Planning{RestartGrace: c.grace}))
				m.join("a")
				b := m.join("b")
				m.join("c")
				settle()
				equal(t, m.watch.count(), "a 3, b 3, c 3", "runs")
				had := m.watch.byOwner()["b"]
				m.crash(b)
				time.Sleep(c.after)
				start := time.Now()
				m.coordinate(w.Restart(b.Instance, c.proved), "b", m.group)
				time.Sleep(20 * time.Second)
				equalLines(t, m.watch.byOwner()["b"], had...)
				equal(t, begun(&m.watch, start), 3, "runs begun anew")
				m.watch.check(t)
			})
		})
	}
}

// Ensures that no workload waits for a previous owner that has returned cordoned.
func TestPlanner_CordonedOwnerReturns(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: many(6)}, planning(coord.Planning{RestartGrace: time.Minute}))
		m.join("a")
		b := m.join("b")
		m.join("c")
		settle()
		m.crash(b)
		back := w.Restart(b.Instance, true)
		if _, err := back.Session(t.Context()); err != nil {
			t.Fatal(err)
		}
		do(t, w, &fsm.MarkInstance{InstanceId: back.InstanceID(), Mark: fsm.MarkCordon, By: "op"})
		m.coordinate(back, "b", m.group)
		time.Sleep(2 * time.Second)
		equal(t, m.watch.count(), "a 3, c 3", "runs")
		m.watch.check(t)
	})
}

// Ensures that an assigner that panics or returns an invalid result moves nothing and is
// reported.
func TestPlanner_FaultyAssigner(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		var mode atomic.Value
		mode.Store("")
		faulty := placement.AssignerFunc(func(p placement.Problem) placement.Assignment {
			switch mode.Load() {
			case "panics":
				panic("boom")
			case "lies":
				return make(placement.Assignment, len(p.Workloads)-1)
			}
			return placement.Sticky{}.Assign(p)
		})
		m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: many(4), Assigner: faulty, MaxMoves: 4})
		a := m.join("a")
		settle()
		mode.Store("panics")
		b := m.join("b")
		settle()
		equal(t, m.watch.count(), "a 4", "runs: the last good plan")
		_, s := planningOf(a, b)
		equal(t, s.Error, "assigner coord.AssignerFunc panicked: boom", "error")
		e, err := coord.Why(b.View(), "g", "w00000", faulty)
		if err != nil {
			t.Fatal(err)
		}
		equal(t, e.Because[len(e.Because)-1], "planning is failing, so the last valid plan stays in effect: assigner coord.AssignerFunc panicked: boom", "why")
		job, _ := w.View().Job(fsm.PlannerKey("g"))
		equal(t, job.Total, 1, "records of the fault, which are events, too")
		mode.Store("lies")
		time.Sleep(time.Minute)
		_, s = planningOf(a, b)
		equal(t, s.Error, "assigner coord.AssignerFunc returned owners for 3 of 4 workloads", "error")
		equal(t, m.watch.count(), "a 4", "runs")
		mode.Store("")
		time.Sleep(time.Minute)
		equal(t, m.watch.count(), "a 2, b 2", "runs once it is mended")
		_, s = planningOf(a, b)
		equal(t, s.Error, "", "error")
	})
}

// Ensures that what an operator moved stays, until something changes.
func TestPlanner_KeepsOperatorMoves(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: works("w1", "w2", "w3", "w4")})
		m.join("a")
		b := m.join("b")
		settle()
		do(t, w, &fsm.MoveWorkload{Group: "g", Workload: "w1", ToInstance: b.InstanceID(), By: "op"})
		time.Sleep(time.Hour)
		equal(t, m.watch.running(), "a: w3 | b: w1 w2 w4", "runs")
	})
}

// Ensures that instances with different catalogs get what they declared.
func TestPlanner_RollingDeploy(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: works("old", "w1", "w2")})
		next := settings(m.group, func(g *coord.Group) { g.Workloads = works("new", "w1", "w2") })
		a := m.join("a")
		settle()
		m.joinWith("b", next)
		time.Sleep(time.Minute)
		equal(t, m.watch.running(), "a: old w1 | b: new w2", "runs of both versions")
		equal(t, a.leave(), nil, "Run")
		m.joinWith("c", next)
		time.Sleep(time.Minute)
		equal(t, total(&m.watch), 3, "runs: nobody wants the old one")
		equal(t, statusOf(w, "g", "old"), "absent", "status")
		m.watch.check(t)
	})
}
