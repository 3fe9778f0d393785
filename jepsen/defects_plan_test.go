package jepsen_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// TestDefect_StalePlan applies a plan that was made before an operator pinned the workload it
// moves.
func TestDefect_StalePlan(t *testing.T) {
	skipIfRaceOrShort(t)
	t.Parallel()
	p := &slowAssigner{}
	runDirected(t, directedCase{
		name: "a stale plan is applied", defect: "StalePlan", want: harness.CheckPlan,
		edit: func(cfg *simConfig) {
			cfg.singletons = nil
			cfg.group = &groupConfig{group: coord.Group{Name: "g", Assigner: p, MaxMoves: 3, Workloads: []coord.Workload{{Key: "w00"}, {Key: "w01"}, {Key: "w02"}}}}
		},
		schedule: p.overtaken,
	})
}

// slowAssigner is an Assigner with a configurable delay and forced placements.
type slowAssigner struct {
	mu     sync.Mutex
	forced map[string]string // workload → instance
	delay  time.Duration
}

func (p *slowAssigner) set(forced map[string]string, d time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.forced, p.delay = forced, d
}

// Assign implements placement.Assigner, in a bubble.
func (p *slowAssigner) Assign(x placement.Problem) placement.Assignment {
	p.mu.Lock()
	forced, d := p.forced, p.delay
	p.mu.Unlock()
	answer := placement.Sticky{}.Assign(x)
	for w, info := range x.Workloads {
		for i, in := range x.Instances {
			if in.ID == forced[info.Key] {
				answer[w] = i
			}
		}
	}
	time.Sleep(d)
	return answer
}

// overtaken pins a workload to its owner while the planner is computing a move for it.
func (p *slowAssigner) overtaken(t *testing.T, s *simCluster) {
	s.calm.Store(true) // no node leaves the group
	owner := s.holder("g/w00")
	other := s.holder("g/w01")
	time.Sleep(5 * time.Second)
	instance := func(n string) string { return s.processOf(n).n.InstanceID() }
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	pin := func(workload, to string) {
		err := s.submit(ctx, &fsm.SetPin{Group: "g", Workload: workload, InstanceId: to, By: "operator"})
		s.r.Notef("", "operator: pin %s to %s: %v", workload, to, err)
		if err != nil {
			t.Errorf("pin %s: %v", workload, err)
		}
	}
	p.set(map[string]string{"w00": instance(s.others(owner)[0])}, 2*time.Second)
	pin("w01", instance(other)) // triggers a plan
	time.Sleep(time.Second)
	pin("w00", instance(owner))
	time.Sleep(5 * time.Second)
	p.set(nil, 0)
}
