package jepsen_test

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

const simStallTimeout = 2 * time.Second

// Planted bugs.
const (
	forgedHeartbeats = "heartbeats continue while the work hangs"
	unownedNotListed = "unowned work is not listed"
)

// hangableWork is work that sends heartbeats until it is told to hang.
type hangableWork struct {
	mu     sync.Mutex
	orders map[string]chan bool // of the latest run, by key; true means to ignore the cancellation
	over   map[string]func()    // closes the window of a hang, by key
}

// Hang makes the current run of key hang.
func (s *simCluster) Hang(key string, ignoresStop bool) {
	s.hangs.mu.Lock()
	defer s.hangs.mu.Unlock()
	select {
	case s.hangs.orders[key] <- ignoresStop:
		if s.hangs.over[key] == nil {
			s.hangs.over[key] = s.r.Kept("hang", key, key+" hangs")
		}
	default:
	}
}

// do executes one run of a singleton or workload.
func (s *simCluster) do(ctx context.Context, lease *coord.Lease, g harness.Grant) error {
	if s.cfg.stallTimeout == 0 {
		return s.work.Do(ctx, g)
	}
	run := s.r.Start(harness.Run{Proc: g.Proc, Node: g.Node, Key: g.Key, Token: g.Token}, g.Valid)
	if run == nil {
		return context.Canceled
	}
	defer run.Stop()
	order := make(chan bool, 1)
	s.hangs.mu.Lock()
	s.hangs.orders[g.Key] = order
	if over := s.hangs.over[g.Key]; over != nil {
		over()
		delete(s.hangs.over, g.Key)
	}
	s.hangs.mu.Unlock()
	for beats, cancelled := time.Tick(s.cfg.stallTimeout/2), ctx.Done(); ; {
		select {
		case <-beats:
			lease.Heartbeat()
		case ignoresStop := <-order:
			run.Hang()
			if order = nil; ignoresStop {
				cancelled = nil
			}
			if s.cfg.defect != forgedHeartbeats {
				beats = nil
			}
		case <-cancelled:
			return context.Cause(ctx)
		case <-g.Dead:
			return context.Canceled
		case <-s.ctx.Done():
			return context.Canceled
		}
	}
}

// recordListings records every second what the nodes list as needing attention.
func (s *simCluster) recordListings() {
	for ; s.ctx.Err() == nil; time.Sleep(time.Second) {
		for _, name := range s.names {
			p := s.processOf(name)
			if p == nil || s.paused(name) {
				continue
			}
			var keys []string
			for _, item := range p.n.Attention().Items {
				if item.Kind != "unowned" || s.cfg.defect != unownedNotListed {
					keys = append(keys, item.Key)
				}
			}
			s.r.Listed(name, keys)
		}
	}
}

// drainAll leaves the work without an eligible instance for longer than the liveness bound.
func (s *simCluster) drainAll() {
	defer s.r.Fault("drain", s.names, "drain all nodes")()
	for _, op := range []*fsm.MarkInstance{{Mark: fsm.MarkDrain}, {Mark: fsm.MarkUndrain}} {
		for _, name := range s.names {
			if p := s.processOf(name); p != nil {
				if _, err := p.n.Submit(s.ctx, &fsm.MarkInstance{InstanceId: p.n.InstanceID(), Mark: op.Mark}); err != nil {
					s.t.Errorf("%v of %s: %v", op.Mark, name, err)
				}
			}
		}
		if op.Mark == fsm.MarkDrain {
			time.Sleep(25 * time.Second)
		}
	}
}

func simulateHangs(t *testing.T, cfg simConfig, faults []harness.Fault) (h *harness.History, steps []harness.Step, extra []harness.Verdict) {
	synctest.Test(t, func(t *testing.T) {
		s := newSim(t, cfg)
		if steps = cfg.steps; steps == nil {
			steps = harness.Schedule(cfg.seed, faults, s.names, time.Minute)
		}
		if !s.ready(30 * time.Second) {
			t.Error("the cluster was not ready within 30 s")
		}
		s.wg.Go(s.recordListings)
		(&harness.Nemesis{C: s, R: s.r, Faults: faults}).Run(s.ctx, steps)
		s.calm.Store(true)
		s.mend()
		time.Sleep(15 * time.Second)
		if cfg.seed%2 == 0 {
			s.drainAll()
		}
		h, extra = s.finish()
		for key := range s.hangs.over {
			if cfg.defect == "" {
				t.Errorf("%s did not run again after it hung", key)
			}
		}
	})
	return h, steps, extra
}

func hangConfig(seed int64) simConfig {
	group := drawGroup(seed)
	group.group.Workloads, group.deploys = group.group.Workloads[:4], false
	nodes := []int{3, 3, 3, 5, 6}[seed%5]
	return simConfig{seed: seed, name: "hung work", nodes: nodes, singletons: []string{"solo1", "solo2"}, group: group, stallTimeout: simStallTimeout}
}

// TestSimHang hangs the runs of singletons and workloads, amid other faults.
func TestSimHang(t *testing.T) {
	faults := slices.Concat(harness.HangFaults(), harness.HangFaults(), only("cut", "isolate-leader", "pause", "crash", "restart", "suspend", "wall-jump"))
	runSeeds(t, 16, 2, func(seed int64) seedRun {
		return seedRun{run: simulateHangs, faults: faults, cfg: hangConfig(seed)}
	}, func(c harness.Counts) bool { return c.Runs > 6 && c.Faults >= 4 })
}

func TestDefect_Liveness(t *testing.T) {
	skipIfRaceOrShort(t)
	for _, defect := range []string{forgedHeartbeats, unownedNotListed} {
		t.Run(defect, func(t *testing.T) {
			t.Parallel()
			cfg := hangConfig(1)
			cfg.defect = defect
			searchSeedsWith(t, simulateHangs, cfg, harness.HangFaults()[:1], "liveness")
		})
	}
}
