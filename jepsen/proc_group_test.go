package jepsen_test

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/platform/sysproc"
	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// procWorkloads are the workloads of the group in the process tests.
var procWorkloads = []string{"w00", "w01", "w02", "w03", "w04", "w05", "w06", "w07", "w08", "w09", "w10", "w11"}

// startMembers starts two external members of the group. They stop leaving once calm is set.
func (g *rig) startMembers(calm *atomic.Bool) {
	for i := range 2 {
		m := &harness.Member{
			Name: fmt.Sprintf("m%d", i+1), Group: "g", TTL: 3 * time.Second, Renew: 400 * time.Millisecond, Stop: 200 * time.Millisecond,
			R: g.r, Rng: rand.New(rand.NewPCG(uint64(cmp.Or(*seedFlag, 1)), uint64(100+i))), Rate: 1, Nodes: g.Nodes(), Endpoint: g.Endpoint, Calm: calm.Load,
		}
		g.wg.Go(func() { m.Run(g.ctx) })
	}
}

// steering returns a Steering that uses any ready node.
func (g *rig) steering() harness.HTTPSteering {
	return harness.HTTPSteering{Name: "g", Any: func() *harness.HTTPEndpoint {
		for _, n := range g.Nodes() {
			ctx, cancel := context.WithTimeout(g.t.Context(), 300*time.Millisecond)
			_, err := g.API(n).Get(ctx, "/readyz", nil)
			cancel()
			if err == nil {
				return g.API(n)
			}
		}
		return nil
	}}
}

// rest waits until the group is balanced or the time is up, and records its state for the
// checks.
func (g *rig) rest(within time.Duration) {
	g.t.Helper()
	var r harness.SteadyState
	for deadline := g.r.Now() + within; ; {
		r = g.atRest()
		least, most := len(procWorkloads), 0
		for _, s := range r.Shares {
			if !s.Draining && !s.Cordoned {
				least, most = min(least, s.Has), max(most, s.Has)
			}
		}
		if r.Wanted > 0 && len(r.Nobody) == 0 && most-least <= 1 || g.r.Now() > deadline {
			g.r.Rest(r)
			return
		}
		g.pause(50 * time.Millisecond)
	}
}

func (g *rig) atRest() (r harness.SteadyState) {
	e := g.steering().Any()
	if e == nil {
		return r
	}
	ctx, cancel := context.WithTimeout(g.t.Context(), 2*time.Second)
	defer cancel()
	group, err := e.Group(ctx, "g")
	if err != nil {
		return r
	}
	r = harness.SteadyState{Node: "any", Revision: group.Revision, Group: "g", Assigner: group.Assigner, Wanted: len(group.Workloads)}
	for _, w := range group.Workloads {
		if w.Owner == "" {
			r.Nobody = append(r.Nobody, w.Key)
		}
	}
	for _, m := range group.Members {
		r.Shares = append(r.Shares, harness.Share{Instance: m.InstanceID, Has: m.Workloads, Draining: m.Draining, Cordoned: m.Cordoned})
	}
	return r
}

// worst waits until every key has started a run after since, and returns the longest delay.
func (g *rig) worst(keys []string, since, within time.Duration) (longest time.Duration) {
	for _, k := range keys {
		if run, ok := g.owner(k, since, within); ok {
			longest = max(longest, run.Start-since)
		}
	}
	return longest
}

// workloadsOf returns the keys that run on node. A workload that has just moved has a new owner
// before its command reports to the observer, so it waits for that.
func (g *rig) workloadsOf(node string) (keys []string) {
	for _, w := range procWorkloads {
		for deadline := g.r.Now() + 5*time.Second; g.obs.Running("g/"+w) == 0 && g.r.Now() < deadline; {
			g.pause(10 * time.Millisecond)
		}
		if run, ok := g.owner("g/"+w, 0, time.Second); ok && run.Node == node {
			keys = append(keys, "g/"+w)
		}
	}
	return keys
}

// TestProcessGroup runs a group of commands on three real nodes under kill -9 with and without
// the guard, SIGSTOP longer than the TTL, and a rolling restart. Then external members join
// and leave, and an operator drains, cordons and moves, under random faults.
func TestProcessGroup(t *testing.T) {
	t.Parallel()
	processTier(t)
	g := newRig(t, "a group of processes on loopback", nil, procWorkloads)
	for _, w := range procWorkloads {
		if _, ok := g.owner("g/"+w, 0, 20*time.Second); !ok {
			return
		}
	}
	g.rest(20 * time.Second)
	const bound = 4*time.Second + 4*time.Second // a TTL, an election and process overhead

	kill := func(name string, guard bool, victim string) {
		t.Helper()
		keys := g.workloadsOf(victim)
		healed := g.r.Fault(name, []string{victim}, name+" "+victim)
		kids := descendants(g.Pid(victim))
		at := g.r.Now()
		g.Crash(victim)
		if guard {
			for _, pid := range kids {
				sysproc.Kill(pid)
			}
		}
		t.Logf("%s: its %d workloads all run elsewhere after %v", name, len(keys), g.worst(keys, at, bound))
		if err := g.Start(victim, false); err != nil {
			t.Fatal(err)
		}
		g.ready(15*time.Second, victim)
		healed()
		g.rest(20 * time.Second)
	}
	other := func() string { // a follower
		l := g.Leader()
		return g.Nodes()[(slices.Index(g.Nodes(), l)+1)%3]
	}
	kill("kill", false, other())
	kill("kill-leader", false, cmp.Or(g.Leader(), "n1"))
	kill("kill-all", true, other())

	// SIGSTOP for longer than the lease: the guard stops the commands in time.
	victim := other()
	keys := g.workloadsOf(victim)
	healed := g.r.Fault("stop", []string{victim}, "SIGSTOP "+victim)
	at := g.r.Now()
	g.Pause(victim)
	t.Logf("SIGSTOP: its %d workloads all run elsewhere after %v", len(keys), g.worst(keys, at, bound))
	g.Resume(victim)
	healed()
	g.rest(20 * time.Second)

	// A rolling restart, as in a deploy.
	for _, n := range g.Nodes() {
		healed = g.r.Fault("roll", []string{n}, "rolling restart of "+n)
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		at = g.r.Now()
		if err := g.Leave(ctx, n); err != nil {
			t.Errorf("%v\n%s", err, g.logs())
		}
		cancel()
		t.Logf("%s left within %v", n, g.r.Now()-at)
		if err := g.Start(n, false); err != nil {
			t.Fatal(err)
		}
		g.ready(15*time.Second, n)
		healed()
	}
	g.rest(20 * time.Second)

	// Random faults.
	g.runGroupFaults(g.schedule(25 * time.Second))
}

// runGroupFaults executes a schedule while members and an operator are active, and checks the
// history.
func (g *rig) runGroupFaults(steps []harness.Step) {
	g.t.Helper()
	var calm atomic.Bool
	g.startMembers(&calm)
	operator := &harness.GroupOperator{R: g.r, Rng: rand.New(rand.NewPCG(uint64(cmp.Or(*seedFlag, 1)), 7)), Group: "g", Workloads: procWorkloads, S: g.steering()}
	octx, stop := context.WithCancel(g.ctx)
	var operating sync.WaitGroup
	operating.Go(func() { operator.Run(octx) })
	(&harness.Nemesis{C: g, R: g.r, Faults: g.faults}).Run(g.t.Context(), steps)
	stop()
	operating.Wait()
	calm.Store(true)
	g.ready(20*time.Second, g.Nodes()...)
	operator.Relieve(g.ctx)
	g.rest(30 * time.Second)
	g.finish(steps)
}

// TestProcessGroupPartition partitions the nodes of a group, each in its own network
// namespace.
func TestProcessGroupPartition(t *testing.T) {
	t.Parallel()
	processTier(t)
	if err := harness.NamespacesAvailable(); err != nil {
		t.Skipf("cannot partition real processes on this machine: %v", err)
	}
	ns, err := harness.NewNamespaces([]string{"n1", "n2", "n3"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(ns.Close)
	g := newRig(t, "a group of processes in network namespaces", ns, procWorkloads)
	for _, w := range procWorkloads {
		if _, ok := g.owner("g/"+w, 0, 20*time.Second); !ok {
			return
		}
	}
	g.rest(20 * time.Second)
	steps := []harness.Step{
		{At: time.Second, For: 8 * time.Second, Fault: "isolate-leader", Node: "leader", Other: "n1"},
		{At: 14 * time.Second, For: 6 * time.Second, Fault: "cut-outgoing", Node: "leader", Other: "n1"},
		{At: 24 * time.Second, For: 6 * time.Second, Fault: "cut-incoming", Node: "leader", Other: "n1"},
	}
	for _, s := range g.schedule(15 * time.Second) {
		s.At += 32 * time.Second
		steps = append(steps, s)
	}
	g.runGroupFaults(steps)
}
