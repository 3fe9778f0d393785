package jepsen_test

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/artifact"
	"github.com/miwnode/miwnode/internal/testing/replay"
	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// The number of deploy seeds at full size, without and with the race detector.
const (
	deploySeeds = 48
	deployRaced = 6
)

// serviceName is the one name that every replica joins.
const serviceName = "srv:app"

// deployConfig describes a simulated deployment. All replicas have the same settings.
type deployConfig struct {
	size      int // initial number of replicas
	ephemeral bool
	reapAfter time.Duration
	// reuse: a new replica has the address of the one that was on its host before.
	reuse bool
	// calm: there are no other faults, so no loss of quorum is ever rolled back.
	calm bool

	addresses int // given out so far; guarded by simCluster.mu
	counts    harness.DeployCounts
}

// TestSimDeploy replaces and scales the replicas of a simulated application under
// all the other faults, while it runs singletons, a group and an uploaded worker.
func TestSimDeploy(t *testing.T) {
	var totals replay.Totals
	checkTotals(t, &totals, func(n map[string]int) {
		seeds := n["seeds"]
		if seeds >= deploySeeds && (n["started"] < 5*seeds || n["killed"] < seeds/2 || n["left"] < seeds/2 || n["disturbed"] < 2*seeds || n["to one"] < seeds/4 || n["removed"] == 0) {
			t.Errorf("too little activity in %d seeds", seeds)
		}
	})
	run := func(t *testing.T, cfg simConfig, faults []harness.Fault) (*harness.History, []harness.Step, []harness.Verdict) {
		cfg.deploy = drawDeploy(cfg.seed)
		h, steps, extra := simulateDeploy(t, cfg, faults)
		c := cfg.deploy.counts
		totals.AddAll(map[string]int{
			"seeds": 1, "started": c.Started, "stopped": c.Stopped, "killed": c.Killed, "left": c.Left, "removed": c.Removed,
			"disturbed": c.Disturbed, "rolled back": c.RolledBack, "to one": c.ToOne, "from one": c.FromOne,
		})
		return h, steps, extra
	}
	runSeeds(t, deploySeeds, deployRaced, func(seed int64) seedRun {
		group := &groupConfig{group: coord.Group{Name: "g"}}
		for i := range 4 {
			group.group.Workloads = append(group.group.Workloads, coord.Workload{Key: fmt.Sprintf("w%d", i)})
		}
		return seedRun{run: run, faults: simFaults(), cfg: simConfig{
			seed: seed, name: "deploys under random faults", singletons: []string{"solo1", "solo2"}, group: group, stubborn: 60, restless: -1,
		}}
	}, func(c harness.Counts) bool { return c.Grants >= 15 && c.Runs >= 15 && c.Samples >= 5 }, &totals)
}

func drawDeploy(seed int64) *deployConfig {
	rng := rand.New(rand.NewPCG(uint64(seed), 0x6465706c))
	c := &deployConfig{size: 3, ephemeral: rng.IntN(2) == 0, reuse: rng.IntN(5) == 0, calm: rng.IntN(6) == 0}
	if rng.IntN(2) == 0 { // short enough to reap a node that comes back
		c.reapAfter = 3 * time.Second
	}
	return c
}

// simulateDeploy runs one seed and returns its history.
func simulateDeploy(t *testing.T, cfg simConfig, faults []harness.Fault) (h *harness.History, steps []harness.Step, extra []harness.Verdict) {
	synctest.Test(t, func(t *testing.T) {
		d := cfg.deploy
		cfg.nodes, cfg.catalog = d.size+harness.SpareHosts, newCatalogConfig()
		cfg.catalog.runtime = worker.RuntimeWasm
		s := newSim(t, cfg)
		s.r.Notef("", "deployment: ephemeral %v, reap after %v, addresses reused %v", d.ephemeral, d.reapAfter, d.reuse)
		o := harness.NewOrchestrator(s, s.r, d.size, d.ephemeral, 25*time.Millisecond)
		if d.ephemeral {
			faults = harness.ForEphemeral(faults)
		}
		deploys := append(harness.ReplaceFaults(), harness.ScaleFaults()...)
		if steps = cfg.steps; steps == nil {
			const length = 32 * time.Second
			steps = harness.Schedule(^cfg.seed, deploys, s.names, length)
			if !d.calm {
				steps = append(steps, harness.Schedule(cfg.seed, faults, s.names, length)...)
			}
			slices.SortStableFunc(steps, func(a, b harness.Step) int { return cmp.Compare(a.At, b.At) })
		}
		if !s.ready(30 * time.Second) {
			t.Error("the cluster was not ready within 30 s")
		}
		code := s.uploadWorker()
		for i := range 2 {
			rng := rand.New(rand.NewPCG(uint64(cfg.seed), uint64(i)))
			c := &harness.Client{
				Name: fmt.Sprintf("c%d", i+1), R: s.r, Rng: rng, Rate: harness.ClockRate(rng), Nodes: s.names,
				Load:     harness.Load{Keys: []string{"raw1"}, TTL: 3 * time.Second, Renew: 500 * time.Millisecond, Hold: 1500 * time.Millisecond, CallTimeout: 2 * time.Second},
				Endpoint: func(n string) harness.Endpoint { return s.endpoint(n, rng) },
			}
			s.wg.Go(func() { c.Run(s.ctx) })
		}
		o.Start(s.ctx)
		o.Nemesis(append(deploys, faults...)).Run(s.ctx, steps)

		s.calm.Store(true)
		s.work.Calm()
		s.mend()
		var err error
		if d.counts, err = o.Finish(2 * time.Minute); err != nil {
			s.r.Found(harness.CheckRecovery, "%v\n%s", err, s.c.Describe())
		} else {
			s.atRest = func() { s.checkWorker(code) }
		}
		h, extra = s.finish()
		h.Meta.Bounds.Sound = []string{"sha256:" + code.String()}
	})
	return h, steps, extra
}

// uploadWorker does what `miwnode worker create --start` does with a local file.
func (s *simCluster) uploadWorker() artifact.Digest {
	ctx, cancel := context.WithTimeout(s.ctx, 10*time.Second)
	defer cancel()
	p := s.processOf(s.names[0])
	code, _, err := p.store.Put(strings.NewReader("the code of a worker"), artifact.MaxUpload)
	if err == nil {
		err = p.n.SpreadArtifact(ctx, code)
	}
	if err == nil {
		o := &harness.CatalogOperator{
			Name: "o1", R: s.r, Rng: rand.New(rand.NewPCG(uint64(s.cfg.seed), 200)), Nodes: s.present(),
			Endpoint: s.catalogEndpoint, Pool: s.cfg.catalog.pool, CallTimeout: 2 * time.Second,
		}
		_, err = o.CreateStarted(ctx, harness.NewWorker{Name: "uploaded", Source: "sha256:" + code.String()})
	}
	if err != nil {
		s.t.Errorf("upload a worker: %v", err)
	}
	return code
}

// checkWorker records the worker for the lost-start check, and verifies that its
// code has survived.
func (s *simCluster) checkWorker(code artifact.Digest) {
	s.workersRest()
	if !slices.ContainsFunc(s.present(), func(name string) bool { p := s.processOf(name); return p != nil && p.store.Has(code) }) {
		s.r.Found(harness.CheckRecovery, "no replica has the code of the uploaded worker")
	}
}

// publish makes serviceName resolve to all replicas, ready or not.
func (s *simCluster) publish() {
	var targets []string
	for _, name := range s.present() {
		targets = append(targets, name+":7400")
	}
	s.net.SetName(serviceName, targets...)
}

// The rest of this file is the platform of an orchestrator.

func (s *simCluster) Endpoint(name string) harness.Endpoint { return s.endpoint(name, nil) }

func (s *simCluster) Provision(name, id string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	sn, d := s.nodes[name], s.cfg.deploy
	sn.id, sn.wiped = id, true
	if !d.reuse {
		d.addresses++
		s.net.SetAddr(name, fmt.Sprintf("10.10.%d.%d", d.addresses/250, 1+d.addresses%250))
	}
	return nil
}

func (s *simCluster) Supervise(name string, on bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if on {
		s.nodes[name].absent.Store(nil)
	} else {
		s.nodes[name].absent.Store(new(func() {}))
	}
	s.publish()
}

// stopping marks a node's process as stopping and returns it, or nil if the node is down.
func (s *simCluster) stopping(name string) *simProcess {
	s.Resume(name)
	s.mu.Lock()
	defer s.mu.Unlock()
	p := s.nodes[name].process
	if p != nil {
		p.leaving = true
	}
	return p
}

func (s *simCluster) Terminate(name string) {
	if p := s.stopping(name); p != nil {
		s.leaves(s.node(name), p)
		<-p.done
		<-p.dead
	}
}

func (s *simCluster) Decommission(ctx context.Context, name string) error {
	p := s.stopping(name)
	if p == nil {
		return fsm.ErrNotReady
	}
	return p.n.Leave(ctx)
}

func (s *simCluster) RemoveMember(ctx context.Context, via, id string) error {
	p := s.processOf(via)
	if p == nil {
		return fsm.ErrNotReady
	}
	e := &simEndpoint{s: s, name: via, l: p}
	return e.through(ctx, func(ctx context.Context) error {
		return p.n.RemoveMember(ctx, id)
	})
}

func (s *simCluster) Ready(_ context.Context, name string) bool {
	p := s.processOf(name)
	return p != nil && !s.paused(name) && p.n.ReadyErr() == nil
}

func (s *simCluster) Voters(_ context.Context, name string) (ids []string) {
	if p := s.processOf(name); p != nil {
		for _, m := range p.n.Members() {
			if m.Voter {
				ids = append(ids, m.NodeID)
			}
		}
	}
	return ids
}
