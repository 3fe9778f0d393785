package coord_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/coordtest"
	"github.com/miwnode/miwnode/internal/testing/testenv"
)

// failAfter returns work that fails after d for the given workloads, and otherwise keeps running.
// It runs in a bubble.
func failAfter(d time.Duration, failing []coord.Workload) func(context.Context, string, coord.Workload, *coord.Lease) error {
	return func(ctx context.Context, _ string, x coord.Workload, _ *coord.Lease) error {
		var fail <-chan time.Time
		if slices.ContainsFunc(failing, func(f coord.Workload) bool { return f.Key == x.Key }) {
			fail = time.After(d)
		}
		select {
		case <-fail:
			return errBroken
		case <-ctx.Done():
			return nil
		}
	}
}

// Ensures that workloads that keep failing restart no healthy one, even while other changes make
// the planner rebalance.
func TestPlanner_FailuresMoveNoNeighbor(t *testing.T) {
	testenv.SkipSlow(t)
	for _, a := range []placement.Assigner{placement.Sticky{}, placement.Balanced{}, placement.Primary{}} {
		for _, size := range []struct{ members, workloads, failing int }{{2, 4, 1}, {3, 6, 1}, {7, 28, 5}} {
			for _, after := range []time.Duration{50 * time.Millisecond, 5 * time.Second, 70 * time.Second} {
				t.Run(fmt.Sprint(a, size, after), func(t *testing.T) {
					bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
						all := many(size.workloads)
						m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: all, Assigner: a})
						m.work = failAfter(after, all[:size.failing])
						first := m.join("a")
						for i := range size.members - 1 {
							m.join(fmt.Sprint("m", i))
						}
						for range 20 {
							time.Sleep(17 * time.Second)
							x, _ := group(t, w, "g").Workload(all[len(all)-1].Key)
							do(t, w, pinOf(x.Key, x.Lease.Who.InstanceID))
						}
						for _, x := range all[size.failing:] {
							equal(t, m.starts(x.Key), 1, "runs of "+x.Key)
						}
						runs, where := m.watch.of("g/w00000"), map[string]bool{}
						for _, r := range runs {
							where[r.who] = true
						}
						_, sticky := a.(placement.Sticky)
						equal(t, len(runs) >= 4, true, "it is retried")
						equal(t, len(where) > 1, sticky, "it changes its member")
						if after < time.Minute {
							why, err := coord.Why(first.View(), "g", "w00000", nil)
							equal(t, err, nil, "error of Why")
							equal(t, strings.Contains(strings.Join(why.Because, "\n"), "retried on the same member"), !sticky, "Why says that it stays")
							equal(t, strings.Contains(fmt.Sprint(why.Instances), "other instances are preferred"), sticky, "Why prefers another member")
						}
						m.watch.check(t)
					})
				})
			}
		}
	}
}

// Ensures that a new member gets its share of the healthy workloads while another keeps failing.
func TestPlanner_BalancesBesideFailures(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: many(10)})
		m.work = failAfter(0, many(1))
		m.join("a")
		settle()
		m.join("b")
		m.join("c")
		time.Sleep(time.Minute)
		equal(t, m.watch.count(), "a 3, b 3, c 3", "runs")
	})
}

// Ensures that a new planner continues the backoff instead of restarting it.
func TestPlanner_BackoffOutlastsPlanner(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: many(1)}, planning(coord.Planning{Backoff: coord.Backoff{Initial: time.Minute, Jitter: -1}}))
		m.work = failAfter(0, many(1))
		m.join("a")
		m.join("b")
		for range 10 {
			time.Sleep(27 * time.Second)
			l, _ := w.View().Lease(fsm.PlannerKey("g"))
			do(t, w, &fsm.Revoke{Key: l.Key, Token: l.Token, By: "op"})
		}
		equal(t, m.starts("w00000"), 6, "runs: two at once, then one a minute")
	})
}

// Ensures that a workload whose stall ends its process is tried on every node, although each node
// returns as a new instance.
func TestPlanner_AvoidsRestartedNode(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: many(1)})
		members := map[string]*member{"a": m.join("a"), "b": m.join("b"), "c": m.join("c")}
		last := ""
		for range 2 {
			time.Sleep(20 * time.Second)
			l, _ := w.View().Lease("g/w00000")
			node := l.Who.NodeID
			if node == last {
				t.Fatalf("it returned to %s", node)
			}
			do(t, w, &fsm.RecordStuck{Key: l.Key, Token: l.Token, SessionId: l.SessionID, Detail: "stalled: no heartbeat for 2s"})
			m.crash(members[node])
			last, members[node] = node, m.coordinate(w.Restart(members[node].Instance, true), node, m.group)
		}
		g, _ := w.View().Group("g")
		held, _ := g.Workload("w00000")
		equal(t, held.CrashHold() != nil, true, "held after the second exit")
		// A new planner does not know the earlier failures, so the last node's turn may come after the hold.
		time.Sleep(70 * time.Second)
		tried := map[string]bool{}
		for _, r := range m.watch.of("g/w00000") {
			tried[r.who] = true
		}
		equal(t, len(tried), 3, "nodes tried")
	})
}

// Ensures that a failed Prepare, unlike a failed run, does not delay rebalancing.
func TestPlanner_EvenAfterFailedPrepare(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: many(4)})
		m.work = finishing(0)
		failsFor := func(key string) func(*coord.CoordinatorConfig) {
			return func(c *coord.CoordinatorConfig) {
				c.Prepare = func(_ context.Context, x coord.Workload) error {
					if time.Sleep(100 * time.Millisecond); x.Key == key {
						return errBroken
					}
					return nil
				}
			}
		}
		m.joinWith("a", m.group, failsFor(""))
		b := m.joinWith("b", m.group, failsFor(""))
		m.joinWith("c", m.group, failsFor("w00001"))
		settle()
		equal(t, m.watch.running(), "a: w00000 w00003 | b: w00001 | c: w00002", "runs")
		do(t, w, &fsm.MarkInstance{InstanceId: b.InstanceID(), Mark: fsm.MarkDrain})
		time.Sleep(50 * time.Second)
		equal(t, m.watch.count(), "a 2, c 2", "runs after the drain")
	})
}

// Ensures that WhatIf and Why know of a probation, although only the planner keeps it.
func TestPlanner_ExplainsHeldBackMember(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: many(6)})
		began := time.Now()
		m.work = func(ctx context.Context, who string, _ coord.Workload, l *coord.Lease) error {
			if who == "bad" && time.Since(began) < time.Minute {
				return errBroken
			}
			for l.Sleep(ctx, time.Hour) {
			}
			return nil
		}
		m.join("a")
		m.join("bad")
		time.Sleep(5 * time.Minute)
		equal(t, m.watch.count(), "a 6", "runs")
		moves, err := coord.WhatIf(w.View(), "g", coord.Change{}, nil)
		if err != nil || len(moves) != 3 {
			t.Fatal(moves, err)
		}
		for _, move := range moves {
			why, err := coord.Why(w.View(), "g", move.Workload, nil)
			equal(t, err, nil, "error of Why")
			for _, text := range []string{move.Because, fmt.Sprint(why.Because), fmt.Sprint(why.Instances)} {
				if !move.Later || !strings.Contains(text, "is held back because g/") {
					t.Errorf("%+v is explained by %q", move, text)
				}
			}
		}
		moves, _ = coord.WhatIf(w.View(), "g", coord.Change{Add: 1}, nil)
		m.join("c")
		time.Sleep(time.Minute)
		restarted := 0
		for _, x := range many(6) {
			if runs := m.watch.of("g/" + x.Key); runs[len(runs)-1].who != "a" {
				restarted++
			}
		}
		equal(t, len(moves), restarted, "moves that were announced for a new member")
		time.Sleep(10 * time.Minute)
		equal(t, m.watch.count(), "a 2, bad 2, c 2", "runs after the probation")
	})
}
