package jepsen_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/testing/replay"
	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// The number of group seeds at full size, without and with the race detector.
const (
	groupSeeds = 96
	groupRaced = 13
)

// groupConfig configures the group "g" of a simulated cluster. Every node runs a Coordinator
// for it.
type groupConfig struct {
	workloads int
	members   int // external members
	group     coord.Group
	// prepares gives successors a Prepare step that takes up to a second and sometimes fails.
	prepares bool
	// deploys varies the second half of the workloads that a Coordinator declares from one
	// boot to the next, and while it runs.
	deploys bool
	// loaded, if set, gives the workloads loads, and lets one of them kill its process.
	loaded *loadedGroup
	totals *replay.Totals
}

// drawGroup draws a group from the seed.
func drawGroup(seed int64) *groupConfig {
	rng := rand.New(rand.NewPCG(uint64(seed), 0x67726f7570))
	c := &groupConfig{workloads: 24, members: 2 + rng.IntN(2), prepares: rng.IntN(3) == 0, deploys: rng.IntN(4) == 0}
	c.group = coord.Group{Name: "g", Rebalance: coord.Rebalance(rng.IntN(2)), MaxMoves: rng.IntN(5)}
	switch rng.IntN(10) {
	case 0:
		c.group.Assigner = placement.Balanced{}
	case 1:
		c.group.Assigner = placement.Primary{}
	}
	for i := range c.workloads {
		c.group.Workloads = append(c.group.Workloads, coord.Workload{Key: fmt.Sprintf("w%02d", i)})
	}
	return c
}

// names returns the names of the workloads.
func (c *groupConfig) names() (names []string) {
	for _, w := range c.group.Workloads {
		names = append(names, w.Key)
	}
	return names
}

// wanted returns the keys that every Coordinator declares.
func (c *groupConfig) wanted() (keys []string) {
	for _, w := range c.group.Workloads[:c.common()] {
		keys = append(keys, fsm.WorkloadKey("g", w.Key))
	}
	return keys
}

func (c *groupConfig) common() int {
	if c.deploys {
		return len(c.group.Workloads) / 2
	}
	return len(c.group.Workloads)
}

// declares draws one Coordinator's declaration of the group.
func (c *groupConfig) declares(rng *rand.Rand) coord.Group {
	g := c.group
	g.Workloads = slices.Clone(g.Workloads[:c.common()])
	for _, w := range c.group.Workloads[c.common():] {
		if rng.IntN(3) > 0 {
			g.Workloads = append(g.Workloads, w)
		}
	}
	return g
}

// runGroup joins a process to the group, as `miwnode start --group` does. Its Coordinator
// occasionally leaves and rejoins. It runs in a bubble.
func (s *simCluster) runGroup(sn *simNode, p *simProcess, cfg *groupConfig) {
	ctx := s.during(p)
	rng := rand.New(rand.NewPCG(uint64(s.cfg.seed), uint64(sn.index*1000+sn.boots)))
	work := func(ctx context.Context, w coord.Workload, lease *coord.Lease) error {
		if cfg.loaded != nil {
			defer cfg.loaded.run(s, sn, p, w.Key, lease)()
		}
		return s.do(ctx, lease, harness.Grant{Proc: p.proc, Node: sn.name, Key: lease.Key(), Token: lease.Token(), Valid: lease.Valid, Draining: lease.Draining(), Dead: p.dead})
	}
	co, err := coord.NewCoordinator(p.n, cfg.declares(rng), work, func(c *coord.CoordinatorConfig) {
		c.Planning.Backoff = coord.Backoff{Initial: 200 * time.Millisecond, Max: time.Second}
		c.StallTimeout = s.cfg.stallTimeout
		c.Stuck.Exit = func(int) { s.exit(sn, p, "a workload of the group") }
		c.Logger = s.c.Config(sn.index).Logger
		if cfg.prepares {
			c.Prepare, c.PrepareTimeout = preparing(uint64(s.cfg.seed), s.calm.Load), 3*time.Second
		}
	})
	if err != nil {
		s.t.Error(err)
		return
	}
	planner, err := coord.NewPlanner(p.n)
	if err != nil {
		s.t.Error(err)
		return
	}
	s.wg.Go(func() { _ = planner.Run(ctx) })
	if cfg.deploys {
		updates := rand.New(rand.NewPCG(rng.Uint64(), 0))
		s.wg.Go(func() { s.keepUpdating(ctx, co, cfg, updates) })
	}
	s.wg.Go(func() { s.leaveAndRejoin(ctx, sn, rng, co.Run) })
}

// keepUpdating changes the declaration of a Coordinator at random times, until the faults are healed.
func (s *simCluster) keepUpdating(ctx context.Context, co *coord.Coordinator, cfg *groupConfig, rng *rand.Rand) {
	for syncutil.Sleep(ctx, time.Duration(rng.Int64N(int64(8*time.Second)))) == nil && !s.calm.Load() {
		if err := co.Update(cfg.declares(rng)); err != nil {
			s.t.Error(err)
		}
	}
}

// countPatches counts the differences of catalogs in an entry that a replica applies.
func (c *groupConfig) countPatches(entry *raft.Log) {
	if c == nil || c.totals == nil || !c.deploys {
		return
	}
	batch, _ := fsm.DecodeBatch(entry.Data)
	for _, p := range batch.GetProposals() {
		for _, command := range p.Commands {
			if command.GetPatchCatalog() != nil {
				c.totals.Add("patches", 1)
			}
		}
	}
}

// preparing is a Prepare that takes up to a second, and fails one time in ten until the faults are healed.
func preparing(seed uint64, calm func() bool) func(context.Context, coord.Workload) error {
	var calls atomic.Uint64
	return func(ctx context.Context, _ coord.Workload) error {
		rng := rand.New(rand.NewPCG(seed, calls.Add(1)))
		t := time.NewTimer(time.Duration(rng.Int64N(int64(time.Second))))
		defer t.Stop()
		select {
		case <-t.C:
		case <-ctx.Done():
			return ctx.Err()
		}
		if rng.IntN(10) == 0 && !calm() {
			return fmt.Errorf("injected prepare failure")
		}
		return nil
	}
}

// simSteering steers the group through any ready node.
type simSteering struct{ s *simCluster }

func (g simSteering) view() *fsm.View {
	if p := g.s.any(); p != nil {
		return p.n.View()
	}
	return nil
}

// Members implements harness.Steering.
func (g simSteering) Members() (all []harness.GroupInstance) {
	v := g.view()
	if v == nil {
		return nil
	}
	if group, ok := v.Group("g"); ok {
		for _, sess := range group.Members() {
			i := harness.GroupInstance{ID: sess.InstanceID, Draining: sess.Draining(), Cordoned: sess.Cordoned()}
			if !sess.Client {
				i.Node = harness.HostOf(sess.NodeID)
			}
			all = append(all, i)
		}
	}
	return all
}

// Mark implements harness.Steering.
func (g simSteering) Mark(ctx context.Context, mark, instance string) error {
	marks := map[string]func() *fsm.MarkInstance{
		"drain":    func() *fsm.MarkInstance { return &fsm.MarkInstance{Mark: fsm.MarkDrain} },
		"undrain":  func() *fsm.MarkInstance { return &fsm.MarkInstance{Mark: fsm.MarkUndrain} },
		"cordon":   func() *fsm.MarkInstance { return &fsm.MarkInstance{Mark: fsm.MarkCordon} },
		"uncordon": func() *fsm.MarkInstance { return &fsm.MarkInstance{Mark: fsm.MarkUncordon} },
	}
	op := marks[mark]()
	op.InstanceId, op.By, op.Reason = instance, "operator", "fault injection"
	return g.s.submit(ctx, op)
}

// Steer implements harness.Steering.
func (g simSteering) Steer(ctx context.Context, verb, workload, to string) error {
	switch verb {
	case "move":
		return g.s.submit(ctx, &fsm.MoveWorkload{Group: "g", Workload: workload, ToInstance: to, By: "operator"})
	case "pause", "resume":
		return g.s.submit(ctx, &fsm.SetPause{Group: "g", Workload: workload, Paused: verb == "pause", By: "operator"})
	case "revoke":
		v := g.view()
		if v == nil {
			return fsm.ErrNotReady
		}
		l, held := v.Lease(fsm.WorkloadKey("g", workload))
		if !held {
			return fsm.ErrNotFound
		}
		return g.s.submit(ctx, &fsm.Revoke{Key: l.Key, Token: l.Token, By: "operator"})
	}
	return g.s.submit(ctx, &fsm.SetPin{Group: "g", Workload: workload, InstanceId: to, By: "operator"})
}

// rest records the steady state of the group.
func (s *simCluster) rest() {
	p := s.any()
	if p == nil {
		s.t.Error("no node is ready although all faults are healed")
		return
	}
	v := p.n.View()
	g, ok := v.Group("g")
	if !ok {
		s.t.Error("there is no group")
		return
	}
	s.r.Rest(s.restOf(p, v, g))
}

// restOf returns the state of a group in one view.
func (s *simCluster) restOf(p *simProcess, v *fsm.View, g *fsm.Group) harness.SteadyState {
	r := harness.SteadyState{Node: p.n.ID(), Revision: v.Revision(), Group: g.Name, Assigner: g.Settings.Assigner, Wanted: g.WantedCount()}
	if s.cfg.group != nil && s.cfg.group.deploys {
		r.Assigner += ", not all can run all"
	}
	if s.cfg.group != nil && s.cfg.group.loaded != nil {
		r.Assigner += ", by load"
	}
	has := map[string]int{}
	for w := range g.Workloads("") {
		switch {
		case w.Lease != nil:
			has[w.Lease.Who.InstanceID]++
		case s.could(g, w.Spec):
			r.Nobody = append(r.Nobody, w.Key)
		}
	}
	for _, sess := range g.Members() {
		r.Shares = append(r.Shares, harness.Share{Instance: sess.InstanceID, Has: has[sess.InstanceID], Draining: sess.Draining(), Cordoned: sess.Cordoned()})
	}
	return r
}

// even reports whether a view shows the group in a valid steady state.
func (s *simCluster) even(p *simProcess, v *fsm.View, group string) bool {
	g, ok := v.Group(group)
	if !ok {
		return false
	}
	r := s.restOf(p, v, g)
	return len(r.Faults()) == 0
}

// quiet is how long nothing must change for the cluster to count as settled. It exceeds every
// retry backoff.
const quiet = 8 * time.Second

// settled waits at most most until well holds and the revision stops changing. One seed in
// four always waits the full time, to check that a settled cluster stays settled.
func (s *simCluster) settled(most time.Duration, well func(p *simProcess, v *fsm.View) bool) {
	revision, since, end := uint64(0), time.Now(), time.Now().Add(most)
	for time.Until(end) > 0 {
		time.Sleep(min(time.Second, time.Until(end)))
		p := s.any()
		if p == nil || s.cfg.seed%4 == 0 {
			revision = 0
			continue
		}
		if v := p.n.View(); v.Revision() != revision || !well(p, v) {
			revision, since = v.Revision(), time.Now()
		}
		if time.Since(since) >= quiet {
			return
		}
	}
}

// could reports whether any member is able to run the workload.
func (s *simCluster) could(g *fsm.Group, workload *fsm.Spec) bool {
	for _, sess := range g.Members() {
		if g.CanRun(sess.InstanceID, workload.Key) {
			return true
		}
	}
	return false
}

// simulateGroup runs one group seed and returns its history.
func simulateGroup(t *testing.T, cfg simConfig, faults []harness.Fault) (*harness.History, []harness.Step, []harness.Verdict) {
	var (
		h     *harness.History
		extra []harness.Verdict
		steps []harness.Step
	)
	synctest.Test(t, func(t *testing.T) {
		rng := rand.New(rand.NewPCG(uint64(cfg.seed), 0x6c6f6164))
		length := 40*time.Second + time.Duration(rng.Int64N(int64(40*time.Second)))
		loaded := cfg.group.loaded
		s := newSim(t, cfg)
		if steps = cfg.steps; steps == nil {
			steps = harness.Schedule(cfg.seed, faults, s.names, length)
		}
		if loaded != nil { // a load is known only after a run of 90 s
			s.calm.Store(true)
			s.work.Calm()
		}
		if !s.ready(30 * time.Second) {
			t.Error("the cluster was not ready within 30 s")
		}
		for i := range cfg.group.members {
			mrng := rand.New(rand.NewPCG(uint64(cfg.seed), uint64(100+i)))
			m := &harness.Member{
				Name: fmt.Sprintf("m%d", i+1), Group: "g", TTL: 3 * time.Second, Renew: 400 * time.Millisecond, Stop: 500 * time.Millisecond,
				R: s.r, Rng: mrng, Rate: harness.ClockRate(mrng), Nodes: s.names, Calm: s.calm.Load,
			}
			m.Endpoint = func(n string) harness.Endpoint { return s.endpoint(n, mrng) }
			s.wg.Go(func() { m.Run(s.ctx) })
		}
		if loaded != nil {
			loaded.begin(s)
		}
		operator := &harness.GroupOperator{R: s.r, Rng: rand.New(rand.NewPCG(uint64(cfg.seed), 0x6f70)), Group: "g", Workloads: cfg.group.names(), S: simSteering{s}}
		octx, stop := context.WithCancel(s.ctx)
		var operating sync.WaitGroup
		if cfg.operator {
			operating.Go(func() { operator.Run(octx) })
		}
		(&harness.Nemesis{C: s, R: s.r, Faults: faults}).Run(s.ctx, steps)
		stop()
		operating.Wait()
		s.settles(operator, rng)
		h, extra = s.finish()
	})
	return h, steps, extra
}

// settles records two steady states of the group: with all members eligible, and with one
// drained or cordoned.
func (s *simCluster) settles(operator *harness.GroupOperator, rng *rand.Rand) {
	s.calm.Store(true)
	s.work.Calm()
	s.mend()
	time.Sleep(s.cfg.timing.SessionTTL + 8*s.cfg.timing.RaftTimeout) // let the sessions of dead nodes expire
	operator.Relieve(s.ctx)
	if loaded := s.cfg.group.loaded; loaded != nil {
		loaded.end(s)
	}
	well := func(p *simProcess, v *fsm.View) bool { return s.even(p, v, "g") }
	s.settled(40*time.Second, well)
	s.rest()
	all := operator.S.Members()
	if len(all) < 2 {
		s.t.Errorf("too few members although all faults are healed: %v", all)
		return
	}
	who, mark := all[rng.IntN(len(all))], []string{"drain", "cordon"}[rng.IntN(2)]
	healed := s.r.Fault(mark, []string{who.Node}, mark+" "+who.ID)
	if err := operator.S.Mark(s.ctx, mark, who.ID); err != nil {
		s.t.Errorf("%s %s: %v", mark, who.ID, err)
	}
	s.settled(15*time.Second, well)
	s.rest()
	healed()
}

// TestSimGroup runs a group in a simulated cluster while instances join, leave, crash, pause
// and restart, and are drained, cordoned and partitioned. One seed in eight has measured loads
// and a workload that kills its process.
func TestSimGroup(t *testing.T) {
	var totals replay.Totals
	checkTotals(t, &totals, func(n map[string]int) {
		// A single seed may have few: under Primary, little moves unless the first instance is
		// hit.
		if n["seeds"] >= groupSeeds && n["runs"] < 100*n["seeds"] {
			t.Errorf("too little activity: %d runs in %d seeds", n["runs"], n["seeds"])
		}
		if n["seeds"] >= groupSeeds && (n["holds"] < 3 || n["moves by load"] < 20) {
			t.Errorf("too little activity: %d holds and %d moves by load in %d seeds", n["holds"], n["moves by load"], n["seeds"])
		}
		if n["seeds"] >= groupSeeds && n["patches"] < n["seeds"] {
			t.Errorf("too little activity: %d applied differences of catalogs in %d seeds", n["patches"], n["seeds"])
		}
	})
	runSeeds(t, groupSeeds, groupRaced, func(seed int64) seedRun {
		group := drawGroup(seed)
		group.totals = &totals
		if seed%8 == 2 { // these have no upgrade delay
			group.loaded = &loadedGroup{totals: &totals}
			if seed%32 != 10 { // the culprit cannot kill an external member, and would come to rest there
				group.members = 0
			}
		}
		return seedRun{run: simulateGroup, faults: simFaults(), cfg: simConfig{
			seed: seed, name: "group under random faults", group: group, operator: true, stubborn: 60,
		}}
	}, func(c harness.Counts) bool {
		totals.Add("seeds", 1)
		totals.Add("runs", c.Runs)
		return c.Grants > 24 && c.Runs > 24 && c.Moves > 0 && c.Faults >= 5 && c.Rests == 2
	}, &totals)
}
