package coord_test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/coordtest"
)

// works returns workloads with the given keys.
func works(keys ...string) (all []coord.Workload) {
	for _, k := range keys {
		all = append(all, coord.Workload{Key: k})
	}
	return all
}

// many makes n workloads.
func many(n int) (all []coord.Workload) {
	for i := range n {
		all = append(all, coord.Workload{Key: fmt.Sprintf("w%05d", i)})
	}
	return all
}

// testGroup runs the Coordinators of one group and observes their runs.
type testGroup struct {
	t     *testing.T
	w     *coordtest.World
	group coord.Group
	watch observer
	// work is the body of each run; nil waits for cancellation.
	work    func(ctx context.Context, who string, w coord.Workload, l *coord.Lease) error
	options []func(*coord.CoordinatorConfig)
}

func newTestGroup(t *testing.T, w *coordtest.World, g coord.Group, options ...func(*coord.CoordinatorConfig)) *testGroup {
	return &testGroup{t: t, w: w, group: g, options: options}
}

// member is one instance of a testGroup.
type member struct {
	*coordtest.Instance
	name string
	co   *coord.Coordinator
	stop context.CancelFunc
	done chan struct{}
	err  error
	dead atomic.Bool
}

// join adds an instance with a Coordinator of the group.
func (m *testGroup) join(name string) *member {
	m.t.Helper()
	return m.joinWith(name, m.group)
}

func (m *testGroup) joinWith(name string, g coord.Group, options ...func(*coord.CoordinatorConfig)) *member {
	m.t.Helper()
	return m.coordinate(m.w.Join(name), name, g, options...)
}

func (m *testGroup) coordinate(i *coordtest.Instance, name string, g coord.Group, options ...func(*coord.CoordinatorConfig)) *member {
	m.t.Helper()
	a := &member{Instance: i, name: name, done: make(chan struct{})}
	co, err := coord.NewCoordinator(i, g, func(ctx context.Context, w coord.Workload, l *coord.Lease) error {
		if a.dead.Load() { // nothing runs there any more, but for the test's own sake
			<-ctx.Done()
			return nil
		}
		defer m.watch.enter(name, l)()
		if m.work != nil {
			return m.work(ctx, name, w, l)
		}
		<-ctx.Done()
		return nil
	}, slices.Concat([]func(*coord.CoordinatorConfig){func(c *coord.CoordinatorConfig) {
		c.Stuck.Exit = func(int) { m.t.Errorf("the process of %s was to end", name) }
	}}, m.options, options)...)
	if err != nil {
		m.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(m.t.Context())
	a.co, a.stop = co, cancel
	go func() {
		defer close(a.done)
		a.err = co.Run(ctx)
	}()
	m.t.Cleanup(func() { _ = a.leave() })
	return a
}

// leave stops the Coordinator and waits for it.
func (a *member) leave() error {
	a.stop()
	<-a.done
	return a.err
}

// crash kills the process.
func (m *testGroup) crash(a *member) {
	a.dead.Store(true)
	a.Crash()
	m.watch.kill(a.name)
}

// settle waits for the group to converge.
func settle() {
	time.Sleep(5 * time.Second)
	synctest.Wait()
}

// running formats the current runs by instance: "a: w1 w2 | b: w3".
func (o *observer) running() string {
	by := o.byOwner()
	var out []string
	for _, who := range slices.Sorted(maps.Keys(by)) {
		out = append(out, who+": "+strings.Join(by[who], " "))
	}
	return strings.Join(out, " | ")
}

// byOwner lists the running workloads by instance.
func (o *observer) byOwner() map[string][]string {
	o.mu.Lock()
	defer o.mu.Unlock()
	by := make(map[string][]string)
	for key, runs := range o.runs {
		for _, r := range runs {
			if r.end.IsZero() {
				_, workload, _ := strings.Cut(key, "/")
				by[r.who] = append(by[r.who], workload)
			}
		}
	}
	for _, keys := range by {
		slices.Sort(keys)
	}
	return by
}

// count formats the number of current runs per instance: "a 3, b 4".
func (o *observer) count() string {
	by := o.byOwner()
	var out []string
	for _, who := range slices.Sorted(maps.Keys(by)) {
		out = append(out, fmt.Sprint(who, " ", len(by[who])))
	}
	return strings.Join(out, ", ")
}

// starts counts the runs of a workload so far.
func (m *testGroup) starts(workload string) int {
	return len(m.watch.of(fsm.WorkloadKey(m.group.Name, workload)))
}

// Ensures that a group's workloads are distributed over its instances, that a joining instance
// gets its share, and that a leaving one hands everything over.
func TestCoordinator_DistributesWorkloads(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: many(12)})
		a, b := m.join("a"), m.join("b")
		settle()
		equal(t, m.watch.count(), "a 6, b 6", "runs")
		c := m.join("c")
		time.Sleep(time.Minute)
		equal(t, m.watch.count(), "a 4, b 4, c 4", "runs with a third")

		equal(t, c.leave(), nil, "Run of c")
		equal(t, len(c.Runs())+c.Claims(), 0, "runs and claims left with c")
		settle()
		equal(t, m.watch.count(), "a 6, b 6", "runs without it")
		equal(t, a.leave(), nil, "Run of a")
		settle()
		equal(t, m.watch.count(), "b 12", "runs of the last")
		equal(t, b.leave(), nil, "Run of b")
		equal(t, w.View().LeaseCount(), 0, "leases left")
		m.watch.check(t)
	})
}
