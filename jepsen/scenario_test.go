package jepsen_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/hook/testhook"
	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// TestScenario reproduces failures reported for similar systems, on a whole cluster and with
// all checks.
func TestScenario(t *testing.T) {
	skipIfRaceOrShort(t)
	// A link flaps 50 times, with outages of 0.1 to 8 s. There are never two owners, there is
	// one afterwards, and dead sessions leave nothing behind.
	t.Run("flapping_link_under_load", func(t *testing.T) {
		t.Parallel()
		rng := rand.New(rand.NewPCG(9, 9))
		var steps []harness.Step
		for at := 3 * time.Second; len(steps) < 50; {
			s := harness.Step{At: at, For: 100*time.Millisecond + time.Duration(rng.Int64N(int64(7900*time.Millisecond))), Fault: "cut", Node: "n1", Other: "n2"}
			if len(steps)%2 == 1 {
				s.Node = "leader"
			}
			steps = append(steps, s)
			at += s.For + 200*time.Millisecond + time.Duration(rng.Int64N(int64(2*time.Second)))
		}
		h, steps, extra := simulate(t, simConfig{seed: 9, name: "flapping link", singletons: []string{"solo1", "solo2"}, handles: []string{"raw1"}, steps: steps}, harness.AllFaults())
		t.Log(verify(t, h, steps, extra...).Summary())
	})

	// A node that has no work loses a fifth of its packets for ten minutes. No lease moves, whatever
	// gossip concludes.
	t.Run("lossy_node_moves_nothing", func(t *testing.T) {
		t.Parallel()
		var h *harness.History
		var extra []harness.Verdict
		synctest.Test(t, func(t *testing.T) {
			s := newSim(t, simConfig{seed: 87, name: "lossy node", singletons: []string{"solo1"}, restless: -1})
			if !s.ready(30 * time.Second) {
				t.Error("the cluster was not ready within 30 s")
			}
			lossy := "n3"
			if s.Leader() == lossy || s.holder("solo1") == lossy {
				lossy = "n2"
			}
			if s.Leader() == lossy || s.holder("solo1") == lossy {
				lossy = "n1"
			}
			time.Sleep(5 * time.Second)
			healed := s.r.Fault("lossy-node", []string{lossy}, lossy+" loses 20 % of its packets")
			for _, o := range s.names {
				if o != lossy {
					s.Shape(o, lossy, time.Millisecond, time.Millisecond, 0.2)
					s.Shape(lossy, o, time.Millisecond, time.Millisecond, 0.2)
				}
			}
			time.Sleep(10 * time.Minute)
			healed()
			h, extra = s.finish()
		})
		verify(t, h, nil, extra...)
		if len(h.Runs) != 1 {
			t.Errorf("runs in ten minutes: got %d, want 1: %+v", len(h.Runs), h.Runs)
		}
	})
}

// TestRegression has a minimal schedule for each of several bugs that this suite found.
func TestRegression(t *testing.T) {
	skipIfRaceOrShort(t)
	// A follower can apply an entry before the leader does. A linearizable read
	// returned the grant there, and a later one on the leader found the key free.
	t.Run("read_while_the_leader_applies_late", func(t *testing.T) {
		t.Parallel()
		r := runSchedule(t, simConfig{seed: 2, name: "leader applies late"}, func(t *testing.T, s *simCluster) {
			leader := s.leads("")
			writer, reader := s.newScriptedClient("c1"), s.newScriptedClient("c2")
			session := writer.open(s.ctx, leader)
			time.Sleep(time.Second)
			s.armDelay(harness.Step{Node: leader, For: time.Second, Jump: 200 * time.Millisecond, Doom: &harness.CrashPoint{Step: failpoint.Name(testhook.FSM), Nth: 1}})
			s.wg.Go(func() { writer.acquire(s.ctx, leader, "raw1", session) })
			for _, via := range []string{s.others(leader)[0], leader} {
				time.Sleep(50 * time.Millisecond)
				if err := reader.read(s.ctx, via, "raw1"); err != nil {
					t.Errorf("read through %s: %v", via, err)
				}
			}
		})
		if !r.OK() || len(r.History.Windows) != 1 {
			t.Errorf("%d delays, want 1; violations: %q", len(r.History.Windows), r.Faults())
		}
	})
	// The transfer timed out, the node restarted raft, and it stopped for good when
	// raft took more than three seconds to shut down.
	t.Run("leader_stalls_in_a_transfer", func(t *testing.T) {
		t.Parallel()
		stall := harness.Step{At: 2 * time.Second, For: 6 * time.Second, Jump: 5 * time.Second, Fault: "delay-election", Node: "leader", Doom: &harness.CrashPoint{Step: failpoint.Name(testhook.Logger), Nth: 1}}
		h, steps, extra := simulate(t, simConfig{seed: 2, name: "stalled transfer", steps: []harness.Step{stall}}, simFaults())
		verify(t, h, steps, extra...)
	})
	// A command in flight to the leader when its node stopped failed with "closing", which
	// means not applied, although it was applied.
	t.Run("command_in_flight_when_its_node_stops", func(t *testing.T) {
		t.Parallel()
		for seed := range int64(5) {
			synctest.Test(t, func(t *testing.T) {
				s := newSim(t, simConfig{seed: seed + 1, name: "stop with commands in flight", restless: -1})
				if !s.ready(30 * time.Second) {
					t.Error("the cluster was not ready within 30 s")
				}
				via := "n1"
				if s.Leader() == via {
					via = "n2"
				}
				p := s.processOf(via)
				ctx, cancel := context.WithTimeout(s.ctx, 20*time.Second)
				defer cancel()
				const session = "00000000000000000000000000000abc"
				if _, err := p.n.Submit(ctx, &fsm.OpenSession{SessionId: session, TtlMs: 60000, Name: "c"}); err != nil {
					t.Error(err)
				}
				type refusal struct {
					key  string
					code fsm.Code
				}
				refused := make(chan refusal, 10000)
				for i := range 20 {
					s.wg.Go(func() {
						for n := 0; ctx.Err() == nil; n++ {
							key := fmt.Sprintf("k%d/%d", i, n)
							_, err := p.n.Submit(ctx, &fsm.Acquire{Key: key, SessionId: session})
							if code := fsm.CodeOf(err); code != fsm.CodeDone {
								if code != fsm.CodeUncertain {
									refused <- refusal{key, code}
								}
								return
							}
						}
					})
				}
				time.Sleep(300 * time.Millisecond)
				_ = s.Leave(ctx, via)
				<-p.done
				time.Sleep(2 * time.Second)
				other := s.processOf(s.leaderAmong([]string{"n1", "n2", "n3"}))
				for len(refused) > 0 {
					r := <-refused
					if _, ok := other.n.View().Lease(r.key); ok {
						t.Errorf("seed %d: acquire of %s was refused as %v, and is held", seed, r.key, r.code)
					}
				}
				h, _ := s.finish()
				verify(t, &harness.History{Meta: h.Meta}, nil, s.logs.verdicts()...)
			})
		}
	})
}
