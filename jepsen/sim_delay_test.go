package jepsen_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/hook/testhook"
	"github.com/miwnode/miwnode/internal/testing/replay"
	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// Time in a bubble advances only while every goroutine is blocked, so no goroutine
// falls behind the others by itself. The faults in this file make one do so.

// delayTarget is a component, and how many different calls raft is likely to make to it.
type delayTarget struct {
	component testhook.Component
	calls     int
}

var (
	steadyTargets   = []delayTarget{{testhook.LogStore, 3}, {testhook.Transport, 3}, {testhook.FSM, 2}, {testhook.SnapshotStore, 1}, {testhook.Logger, 1}}
	electionTargets = []delayTarget{{testhook.Logger, 9}, {testhook.Transport, 6}, {testhook.StableStore, 2}, {testhook.LogStore, 2}}
)

// simFaults are all faults of a simulated cluster with fixed members.
func simFaults() []harness.Fault {
	return append(harness.AllFaults(), diskLowFault(),
		delayFault(harness.FaultDelay, 10, steadyTargets, false),
		delayFault("delay-election", 14, electionTargets, true))
}

// delayFault blocks one goroutine of a node for Step.Jump, at the Doom.Nth different
// call that raft makes to the component Doom.Step. Repeated calls don't count, so a
// call made once per election is hit as often as a heartbeat. With election,
// leadership moves to the node, or away from it if it leads.
func delayFault(name string, weight int, targets []delayTarget, election bool) harness.Fault {
	var points []harness.CrashPoint
	for _, t := range targets {
		for n := range t.calls {
			points = append(points, harness.CrashPoint{Step: failpoint.Name(t.component), Nth: n + 1})
		}
	}
	return harness.Fault{
		Name: name, Needs: []harness.Verb{harness.VerbStep}, Weight: weight, Late: true,
		Draw: func(rng *rand.Rand, s *harness.Step) {
			// Up to an election timeout, a few elections, or more than a session TTL.
			most := []time.Duration{300 * time.Millisecond, 2 * time.Second, 2 * time.Second, 5 * time.Second}[rng.IntN(4)]
			s.Doom, s.Jump = &points[rng.IntN(len(points))], time.Millisecond+time.Duration(rng.Int64N(int64(most)))
			s.For = max(s.For, s.Jump)
		},
		Inject: func(ctx context.Context, n *harness.Nemesis, step harness.Step) error {
			s := n.C.(*simCluster)
			p := s.armDelay(step)
			if p == nil || !election {
				return nil
			}
			// A new leader restarts every TTL, so this is recorded like any other transfer.
			defer s.r.Fault("step-down", nil, "leadership transfer for a delay on "+step.Node)()
			if s.Leader() == step.Node {
				return s.StepDown(ctx)
			}
			return s.transfer(ctx, p.n.ID())
		},
	}
}

// armDelay arms a delay in a node's process and returns the process, or nil if the node is
// down.
func (s *simCluster) armDelay(step harness.Step) *simProcess {
	p := s.processOf(step.Node)
	if p != nil {
		s.node(step.Node).delay.Store(&callDelay{step: step, life: p, until: s.r.Now() + step.For, seen: map[string]bool{}})
	}
	return p
}

// callDelay is a delay that waits for its call.
type callDelay struct {
	step  harness.Step
	life  *simProcess
	until time.Duration // when it expires unused

	mu   sync.Mutex
	seen map[string]bool // guarded by mu
}

// matches counts a call and reports whether it is the one to delay.
func (d *callDelay) matches(c testhook.Component, name string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if failpoint.Name(c) != d.step.Doom.Step || d.seen[name] {
		return false
	}
	d.seen[name] = true
	return len(d.seen) == d.step.Doom.Nth
}

// raftCall is testhook.Hooks.Call.
func (b *boot) raftCall(c testhook.Component, name string) {
	d := b.sn.delay.Load()
	if d == nil || d.life.proc != b.proc || b.s.r.Now() >= d.until || !d.matches(c, name) {
		return
	}
	delayed.Add(string(c), 1)
	over := b.s.r.Fault(harness.FaultDelay, []string{b.sn.name}, fmt.Sprintf("%s: a goroutine waits %v at %s %q", b.sn.name, d.step.Jump.Round(time.Millisecond), c, name))
	defer over()
	// A node that stops may wait for this goroutine on a mutex, which halts the bubble's clock.
	select {
	case <-time.After(d.step.Jump):
	case <-d.life.dead:
	case <-d.life.n.Closing():
	}
}

// delayed counts the delays of all seeds.
var delayed replay.Totals

// checkDelayCoverage fails a run of many seeds that never delayed a call to some component.
func checkDelayCoverage(t *testing.T) {
	t.Helper()
	t.Log("delayed calls:", &delayed)
	for _, c := range []testhook.Component{testhook.LogStore, testhook.StableStore, testhook.SnapshotStore, testhook.Transport, testhook.Logger, testhook.FSM} {
		if delayed.Counts()[string(c)] == 0 {
			t.Errorf("no call to the %s was delayed", c)
		}
	}
}
