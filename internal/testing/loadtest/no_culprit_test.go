package loadtest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/miwtest"
	"github.com/miwnode/miwnode/node"
)

// mishaps is a history of deaths that no workload causes.
type mishaps struct {
	seed               uint64
	kind, assigner     string
	nodes, workloads   int
	ephemeral, guarded bool
	deaths             []death // in order
}

type death struct {
	node     int
	at, down time.Duration
}

var assigners = map[string]placement.Assigner{
	"sticky": placement.Sticky{}, "balanced": placement.Balanced{}, "primary": placement.Primary{},
	"custom": placement.AssignerFunc(placement.Sticky{}.Assign),
}

func newMishaps(seed uint64) *mishaps {
	rng := rand.New(rand.NewPCG(seed, 0x686f6c64))
	seconds := func(low, high int) time.Duration {
		return time.Duration(low*1000+rng.IntN((high-low)*1000)) * time.Millisecond
	}
	m := &mishaps{
		seed: seed, kind: []string{"spot kills", "leak", "pool upgrade", "lost hosts"}[seed%4],
		assigner: []string{"sticky", "sticky", "balanced", "primary", "custom"}[rng.IntN(5)],
		nodes:    []int{3, 3, 4, 5}[rng.IntN(4)], workloads: []int{1, 2, 3, 6, 12, 24, 60}[rng.IntN(7)],
		ephemeral: rng.IntN(2) == 0, guarded: rng.IntN(2) == 0,
	}
	// Each death is followed by time for the node to return and to get its vote back.
	at := time.Duration(0)
	die := func(node int, down, pause time.Duration) {
		m.deaths = append(m.deaths, death{node, at, down})
		at += down + 30*time.Second + pause
	}
	switch m.kind {
	case "spot kills":
		for range 2 + rng.IntN(7) {
			die(rng.IntN(m.nodes), seconds(2, 90), seconds(0, 300))
		}
	case "leak": // every process dies at about the same age
		pause := seconds(0, 120)
		for _, i := range slices.Repeat(rng.Perm(m.nodes), 3) {
			die(i, seconds(1, 15), pause+seconds(0, 10))
		}
	case "pool upgrade": // two pools, each replaced without a drain
		for _, i := range slices.Concat(rng.Perm(m.nodes), rng.Perm(m.nodes)) {
			die(i, seconds(20, 60), seconds(0, 60))
		}
	case "lost hosts": // as many as the quorum allows, within a TTL or so
		m.nodes, m.guarded = 5, false
		for range 1 + rng.IntN(3) {
			lost, later := rng.Perm(m.nodes), seconds(0, 15)
			m.deaths = append(m.deaths, death{lost[0], at, later + seconds(40, 60)})
			at += later
			die(lost[1], seconds(40, 60), seconds(60, 200))
		}
	}
	return m
}

// outcome is what a history has done to the workloads.
type outcome struct {
	held []string
	// idle is the longest time for which a workload that was never held had no lease, although its group had a
	// planner and the cluster a leader. The rest of a failover does not depend on the workloads.
	idle time.Duration
}

func (m *mishaps) run(t *testing.T, holds bool) (o outcome) {
	var starts atomic.Int64
	edit := func(i int, cfg *node.Config) {
		if m.ephemeral { // every start is a new node
			cfg.Ephemeral, cfg.ID, cfg.DataDir = true, fmt.Sprint("e", starts.Add(1)), t.TempDir()
		}
	}
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
			app := n.App()
			app.Group("g", miwnode.Shards(m.workloads), func(ctx context.Context, _ string, l *miwnode.Lease) error {
				l.Sleep(ctx, 24*time.Hour)
				return nil
			}, func(c *miwnode.GroupConfig) { c.Assigner = assigners[m.assigner] })
			return app.Run(ctx)
		})
		time.Sleep(20 * time.Second)
		in := &incident{Cluster: c, guarded: m.guarded}
		in.armed.Store(true)
		watch, began := idleWatch{}, c.Elapsed()
		for _, d := range m.deaths {
			watch.until(in, began+d.at)
			in.downtime = func(int) time.Duration { return d.down }
			in.kill(d.node)
		}
		watch.until(in, c.Elapsed()+2*time.Minute)
		in.restart.Wait()
		o.held = slices.Compact(in.holds())
		for key, times := range watch {
			if !slices.Contains(o.held, key) {
				o.idle = max(o.idle, times.longest)
			}
		}
	}, func(c *miwtest.Config) { c.Nodes, c.Seed, c.CrashHolds, c.Edit = m.nodes, m.seed, holds, edit })
	return o
}

// idleWatch holds the times for which each workload has had no lease. See outcome.idle.
type idleWatch map[string]struct{ current, longest time.Duration }

func (w idleWatch) until(in *incident, end time.Duration) {
	const interval = 500 * time.Millisecond
	for in.Elapsed() < end {
		time.Sleep(min(interval, end-in.Elapsed()))
		leader := in.Leader()
		if leader < 0 {
			continue
		}
		v := in.Node(leader).View()
		if planner, ok := v.Lease(fsm.PlannerKey("g")); ok && !in.runs(planner.Who.InstanceID) {
			continue
		}
		g, _ := v.Group("g")
		for workload := range g.Workloads("") {
			times := w[workload.LeaseKey]
			if times.current += interval; workload.Lease != nil {
				times.current = 0
			}
			times.longest = max(times.longest, times.current)
			w[workload.LeaseKey] = times
		}
	}
}

// runs reports whether the process of an instance is alive.
func (in *incident) runs(instanceID string) bool {
	for i := range in.Len() {
		if in.Running(i) && in.Node(i).InstanceID() == instanceID {
			return true
		}
	}
	return false
}

func TestHold_WithoutACulpritNoFailoverIsLate(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	var withHold atomic.Uint64
	seeds := max(*seedsFlag, 4)
	t.Cleanup(func() {
		if t.Logf("a workload was held in %d of %d histories", withHold.Load(), seeds); 100*withHold.Load() >= seeds {
			t.Error("want under 1%")
		}
	})
	for seed := *fromFlag; seed < *fromFlag+seeds; seed++ {
		t.Run(fmt.Sprint("seed", seed), func(t *testing.T) {
			t.Parallel()
			m := newMishaps(seed)
			const tolerance = time.Second // elections take random times
			on, off := m.run(t, true), outcome{}
			if on.idle > tolerance { // otherwise no run without holds could be faster
				off = m.run(t, false)
			}
			t.Logf("%s, %d deaths of %d nodes, %d workloads, %s, ephemeral=%t: idle for %v with holds and %v without; held %v",
				m.kind, len(m.deaths), m.nodes, m.workloads, m.assigner, m.ephemeral, on.idle, off.idle, on.held)
			if len(on.held) > 0 {
				withHold.Add(1)
			}
			if on.idle > off.idle+tolerance || len(on.held) > 1 {
				t.Error("a failover was later than without holds")
			}
		})
	}
}
