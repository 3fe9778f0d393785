package coord_test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
)

// nodeFleet is a set of real nodes that all join the same groups. It is used in a bubble.
type nodeFleet struct {
	t      *testing.T
	c      *nodetest.Cluster
	groups []coord.Group
	// prepare is the Prepare function of all Coordinators, or nil.
	prepare func(context.Context, coord.Workload) error
	watch   observer
	boots   map[int]int
	parts   sync.WaitGroup // Coordinators that run
}

// newNodeFleet starts five voters and learners beside them.
func newNodeFleet(t *testing.T, nodes int, groups ...coord.Group) *nodeFleet {
	t.Helper()
	f := &nodeFleet{t: t, c: nodetest.New(t, nodetest.Config{Nodes: 5, Seed: 30}), groups: groups, boots: map[int]int{}}
	f.c.WaitReady()
	for f.c.Len() < nodes {
		f.c.Add()
	}
	f.c.WaitReady()
	return f
}

// start starts a node that was stopped.
func (f *nodeFleet) start(i int) {
	f.t.Helper()
	f.c.Start(i)
	f.c.WaitReady(i)
	f.join(i)
}

// stop shuts a node down as in a deploy and waits for its Coordinators.
func (f *nodeFleet) stop(i int) {
	f.t.Helper()
	if err := f.c.Stop(i); err != nil {
		f.t.Errorf("node %d: %v", i, err)
	}
}

// crash kills a node.
func (f *nodeFleet) crash(i int) {
	f.watch.kill(f.who(i))
	f.c.Crash(i)
}

func (f *nodeFleet) who(i int) string { return fmt.Sprintf("%02d.%d", i, f.boots[i]) }

// join has a node take part in all groups until it closes or leave is called.
func (f *nodeFleet) join(i int) (leave func()) {
	f.t.Helper()
	f.boots[i]++
	who, n := f.who(i), f.c.Node(i)
	ctx, cancel := context.WithCancel(context.Background())
	for _, g := range f.groups {
		co, err := coord.NewCoordinator(n, g, func(ctx context.Context, _ coord.Workload, l *coord.Lease) error {
			defer f.watch.enter(who, l)()
			select {
			case <-l.Draining():
			case <-ctx.Done():
			}
			return nil
		}, func(cfg *coord.CoordinatorConfig) { cfg.Stuck.WhenLost, cfg.Prepare = coord.PolicyReport, f.prepare })
		if err != nil {
			f.t.Fatal(err)
		}
		f.parts.Go(func() {
			defer cancel()
			if err := co.Run(ctx); err != nil {
				f.t.Errorf("%s: %v", who, err)
			}
		})
	}
	return cancel
}

// mark drains, undrains, cordons or uncordons a node's instance.
func (f *nodeFleet) mark(i int, m *fsm.MarkInstance) {
	f.t.Helper()
	via := f.c.WaitLeader()
	m.InstanceId, m.By = f.c.Node(i).InstanceID(), "test"
	res, err := f.c.Node(via).Submit(f.c.Context(5*time.Second), m)
	if err == nil {
		err = fsm.ResultErr(res)
	}
	if err != nil {
		f.t.Fatal(err)
	}
}

// loads formats the distribution of a group's workloads: "3×4 6×2" means four instances with
// three each and two with six each.
func (f *nodeFleet) loads(group string) string {
	sizes := map[int]int{}
	for _, keys := range f.watch.byOwner() {
		n := 0
		for _, k := range keys {
			if strings.HasPrefix(k, group) {
				n++
			}
		}
		if n > 0 {
			sizes[n]++
		}
	}
	var out []string
	for _, n := range slices.Sorted(maps.Keys(sizes)) {
		out = append(out, fmt.Sprintf("%d×%d", n, sizes[n]))
	}
	return strings.Join(out, " ")
}

// gaps are the times between a run's end and the next run's start of the same
// workload, in order of length.
func (f *nodeFleet) gaps() (all []time.Duration) {
	f.watch.mu.Lock()
	defer f.watch.mu.Unlock()
	for _, runs := range f.watch.runs {
		for n := range runs[1:] {
			all = append(all, runs[n+1].start.Sub(runs[n].end))
		}
	}
	slices.Sort(all)
	return all
}

// prefixed are workloads whose keys begin with a letter of their group's.
func prefixed(letter string, n int) []coord.Workload {
	all := many(n)
	for i := range all {
		all[i].Key = letter + all[i].Key
	}
	return all
}

// Ensures that a fleet of thirty, under deploys, joins, leaves and drains, never runs a
// workload twice, leaves gaps of milliseconds, and converges to each assigner's placement.
func TestFleet_Churn(t *testing.T) {
	if testing.Short() {
		t.Skip("simulates a large cluster; runs without -short")
	}
	synctest.Test(t, func(t *testing.T) {
		const nodes, workloads = 30, 90
		f := newNodeFleet(t, nodes,
			coord.Group{Name: "balanced", Workloads: prefixed("b", workloads), Assigner: placement.Balanced{}, Rebalance: coord.RebalanceGraceful, MaxMoves: workloads},
			coord.Group{Name: "primary", Workloads: prefixed("p", 10), Assigner: placement.Primary{}, Rebalance: coord.RebalanceGraceful},
			coord.Group{Name: "sticky", Workloads: prefixed("s", workloads), Rebalance: coord.RebalanceGraceful},
		)
		const late = 5 // that join later
		for i := range nodes - late {
			f.join(i)
		}
		rest := func(what, balanced, sticky string) {
			t.Helper()
			f.c.Until(time.Minute, what, func() bool {
				return f.loads("b") == balanced && f.loads("s") == sticky && f.loads("p") == "10×1"
			})
			t.Logf("%s: %d runs so far", what, len(f.gaps()))
		}
		rest("25 share", "3×10 4×15", "3×10 4×15")
		leaves := make([]func(), nodes)
		for i := nodes - late; i < nodes; i++ {
			leaves[i] = f.join(i)
		}
		rest("30 share", "3×30", "3×30")

		for i := range nodes { // a deploy, one after the other
			f.stop(i)
			f.start(i)
		}
		rest("all were restarted", "3×30", "3×30")

		for _, i := range []int{3, 11, 27} {
			f.mark(i, &fsm.MarkInstance{Mark: fsm.MarkDrain})
		}
		rest("three drain", "3×18 4×9", "3×18 4×9")
		for _, i := range []int{3, 11, 27} {
			f.mark(i, &fsm.MarkInstance{Mark: fsm.MarkUndrain})
		}
		rest("and are undrained", "3×30", "3×30")

		for _, i := range []int{7, 8, 9} { // at once
			f.parts.Go(func() { f.stop(i) })
		}
		rest("three have left", "3×18 4×9", "3×18 4×9")

		time.Sleep(time.Second) // the times of the last runs reach the history
		f.c.Converge()
		before := f.c.Node(0).View().Revision()
		time.Sleep(time.Minute)
		equal(t, f.c.Node(0).View().Revision()-before, 0, "entries of the log in a minute of rest")

		gaps := f.gaps()
		t.Logf("%d hand-overs: gap %v median, %v at 99 %%, %v at most", len(gaps), gaps[len(gaps)/2], gaps[len(gaps)*99/100], gaps[len(gaps)-1])
		if worst := gaps[len(gaps)*99/100]; worst > 100*time.Millisecond {
			t.Errorf("99 of 100 gaps are up to %v", worst)
		}
		f.watch.check(t)
		for i := range nodes {
			f.stop(i)
		}
		f.parts.Wait()
	})
}

// Ensures that a deploy leaves gaps of milliseconds where the next owners take
// two seconds to get ready, whether a program ends its node alone or its
// Coordinators with it.
func TestFleet_PreparedDeploy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const nodes, workloads = 4, 40
		f := newNodeFleet(t, nodes, coord.Group{Name: "g", Workloads: many(workloads), Rebalance: coord.RebalanceGraceful, MaxMoves: workloads})
		f.prepare = func(ctx context.Context, _ coord.Workload) error {
			select {
			case <-time.After(2 * time.Second):
				return nil
			case <-ctx.Done():
				return ctx.Err()
			}
		}
		leaves := make([]func(), nodes)
		for i := range nodes {
			leaves[i] = f.join(i)
		}
		even := func() { f.c.Until(time.Minute, "ten each", func() bool { return f.loads("w") == "10×4" }) }
		even()
		for i := range nodes {
			if i%2 == 0 {
				leaves[i]()
			}
			start := time.Now()
			f.stop(i)
			if d := time.Since(start); d < 2*time.Second || d > 4*time.Second {
				t.Errorf("node %d left after %v", i, d)
			}
			f.start(i)
			even()
		}
		gaps := f.gaps()
		t.Logf("%d hand-overs: gap %v median, %v at most", len(gaps), gaps[len(gaps)/2], gaps[len(gaps)-1])
		if worst := gaps[len(gaps)-1]; worst > 100*time.Millisecond {
			t.Errorf("a gap of %v", worst)
		}
		f.watch.check(t)
		for i := range nodes {
			f.stop(i)
		}
		f.parts.Wait()
	})
}

// Ensures that a group of five nodes and 195 programs over HTTP costs nothing
// while nothing changes: no plan, and no entry of the log.
func TestFleet_Idle(t *testing.T) {
	if testing.Short() {
		t.Skip("simulates a large cluster; runs without -short")
	}
	synctest.Test(t, func(t *testing.T) {
		const nodes, sessions, workloads = 5, 195, 1000
		f := newNodeFleet(t, nodes, coord.Group{Name: "g", Workloads: many(workloads), MaxMoves: workloads})
		for i := range nodes {
			f.join(i)
		}
		f.c.Until(time.Minute, "the group", func() bool { _, declared := f.c.Node(0).View().Group("g"); return declared })
		clients, end := context.WithCancel(context.Background())
		var keeping sync.WaitGroup
		for i := range sessions {
			n, id := f.c.Node(i%nodes), fmt.Sprintf("%032x", i+1)
			for _, op := range []fsm.Op{
				&fsm.OpenSession{SessionId: id, TtlMs: 30_000, Name: fmt.Sprint("c", i), InstanceId: fmt.Sprint("c", i)},
				&fsm.JoinGroup{Group: "g", SessionId: id, All: true},
			} {
				res, err := n.Submit(f.c.Context(30*time.Second), op)
				if err == nil {
					err = fsm.ResultErr(res)
				}
				if err != nil {
					t.Fatal(err)
				}
			}
			keeping.Go(func() {
				for clients.Err() == nil {
					if _, err := n.KeepAlive(clients, id); err != nil && clients.Err() == nil {
						t.Errorf("session %d: %v", i, err)
					}
					for l := range n.View().SessionLeases(id) { // release workloads that are moving away
						if l.State == fsm.Transferring {
							_, _ = n.Submit(clients, &fsm.Release{Key: l.Key, Token: l.Token, SessionId: id})
						}
					}
					select {
					case <-time.After(8 * time.Second):
					case <-clients.Done():
					}
				}
			})
		}
		view := func() *fsm.Group {
			g, ok := f.c.Node(0).View().Group("g")
			if !ok {
				t.Fatal("no group")
			}
			return g
		}
		f.c.Until(5*time.Minute, "five for each", func() bool {
			has := map[string]int{}
			for w := range view().Workloads("") {
				if w.Status != fsm.StatusActive {
					return false
				}
				has[w.Lease.Who.InstanceID]++
			}
			return len(has) == nodes+sessions && slices.Max(slices.Collect(maps.Values(has))) == workloads/(nodes+sessions)
		})
		time.Sleep(5 * time.Second)
		f.c.Converge()
		before, planned := f.c.Node(0).Status(), view().PlannedRevision
		time.Sleep(10 * time.Minute)
		after := f.c.Node(0).Status()
		equal(t, after.Revision-before.Revision, 0, "changes of the state in ten minutes")
		equal(t, after.CommitIndex-before.CommitIndex, 0, "entries of the log in ten minutes")
		equal(t, view().PlannedRevision, planned, "the last plan's revision")
		end()
		keeping.Wait()
		for i := range nodes {
			f.stop(i)
		}
		f.parts.Wait()
		f.watch.check(t)
	})
}

// Ensures that when one of ten nodes dies, its workloads are running again once its session
// has expired (plus an election if it was the leader), and that no other workload is affected.
func TestFleet_CrashOfOneOfTen(t *testing.T) {
	if testing.Short() {
		t.Skip("simulates a large cluster; runs without -short")
	}
	const nodes, workloads, ttl = 10, 100, 10 * time.Second
	for _, tc := range []struct {
		name   string
		victim func(f *nodeFleet) int
		bound  time.Duration // the failover bound, plus 100 ms for commits
	}{
		{"a_learner", func(*nodeFleet) int { return nodes - 1 }, ttl + 100*time.Millisecond},
		{"who_plans", func(*nodeFleet) int { return 0 }, ttl + 100*time.Millisecond},
		{"who_leads", func(f *nodeFleet) int { return f.c.WaitLeader() }, 2*time.Second + ttl + 100*time.Millisecond},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newNodeFleet(t, nodes, coord.Group{Name: "g", Workloads: many(workloads), MaxMoves: workloads})
				for leader := f.c.WaitLeader(); leader == 0; leader = f.c.WaitLeader() {
					if err := f.c.Node(0).StepDown(f.c.Context(5*time.Second), ""); err != nil {
						t.Fatal(err)
					}
				}
				for i := range nodes {
					f.join(i)
				}
				f.c.Until(time.Minute, "ten each", func() bool { return f.loads("w") == "10×10" })
				time.Sleep(5 * time.Second)
				victim := tc.victim(f)
				had := f.watch.byOwner()[f.who(victim)]
				equal(t, len(had), workloads/nodes, "workloads of the victim")
				start := time.Now()
				f.crash(victim)
				f.c.Until(time.Minute, "all run", func() bool { return total(&f.watch) == workloads })
				took := time.Since(start)
				t.Logf("all run %v after the crash", took)
				if took > tc.bound {
					t.Errorf("all run %v after the crash, want at most %v", took, tc.bound)
				}
				time.Sleep(time.Minute)
				equal(t, begun(&f.watch, start), len(had), "runs begun since the crash")
				for _, key := range had {
					runs := f.watch.of("g/" + key)
					if last := runs[len(runs)-1]; !last.end.IsZero() || last.who == f.who(victim) {
						t.Errorf("%s does not run elsewhere: %+v", key, last)
					}
				}
				f.watch.check(t)
				for i := range nodes {
					f.stop(i)
				}
				f.parts.Wait()
			})
		})
	}
}

// Ensures that a rolling restart of real nodes moves no workload more than twice, although the
// planner moves too and sees releases one by one.
func TestFleet_RollingRestart(t *testing.T) {
	if testing.Short() {
		t.Skip("simulates a large cluster; runs without -short")
	}
	sizes := []int{1, 6, 60}
	for _, nodes := range []int{3, 6} {
		for _, mode := range []string{"in_place", "surge_0", "surge_1"} {
			t.Run(fmt.Sprintf("%d_%s", nodes, mode), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					f := &nodeFleet{t: t, c: nodetest.New(t, nodetest.Config{Nodes: 3, Seed: 31}), boots: map[int]int{}}
					for _, n := range sizes {
						f.groups = append(f.groups, coord.Group{Name: fmt.Sprint("g", n), Workloads: many(n), Rebalance: coord.RebalanceGraceful})
					}
					f.c.WaitReady()
					// The first three nodes only vote, so the quorum plays no part.
					add := func() int {
						i := f.c.AddIdle()
						f.start(i)
						return i
					}
					settle := func() { time.Sleep(6 * time.Second) }
					var old []int
					for range nodes {
						old = append(old, add())
					}
					settle()
					settle()
					start := time.Now()
					for _, i := range old {
						if mode == "surge_1" {
							add()
							settle()
						}
						f.stop(i)
						switch mode {
						case "in_place":
							f.start(i)
						case "surge_0":
							add()
						}
						settle()
					}
					equal(t, total(&f.watch), 67, "workloads that run")
					for _, g := range f.groups {
						most, all := 0, 0
						for _, w := range g.Workloads {
							n := 0
							for _, run := range f.watch.of(g.Name + "/" + w.Key) {
								if !run.start.Before(start) {
									n++
								}
							}
							most, all = max(most, n), all+n
						}
						t.Logf("%d workloads: %d moves, at most %d of one", len(g.Workloads), all, most)
						if most > 2 {
							t.Errorf("one of %d workloads moved %d times, want at most 2", len(g.Workloads), most)
						}
					}
					f.watch.check(t)
					for i := f.c.Len() - 1; i >= 3; i-- {
						if f.c.Running(i) {
							f.stop(i)
						}
					}
					f.parts.Wait()
				})
			})
		}
	}
}
