package jepsen_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/defect"
	"github.com/miwnode/miwnode/jepsen/internal/harness"
	"github.com/miwnode/miwnode/node"
)

// These tests validate the checks. Each enables a bug in the product, and the expected check
// must catch it.

// simulatedDefects are the bugs that the simulation itself adds, around the product. Package defect has the others.
var simulatedDefects = []string{withdrawAfterWrite, deltaDropsRevocation, releaseIgnored, doneTooEarly, doneForgotten, forgedHeartbeats, unownedNotListed}

// delegated is defect.Delegate for a bug of either kind.
func delegated(t *testing.T, bug string) bool {
	t.Helper()
	return !slices.Contains(simulatedDefects, bug) && defect.Delegate(t, bug)
}

// only returns the named faults.
func only(names ...string) []harness.Fault {
	return slices.DeleteFunc(simFaults(), func(f harness.Fault) bool { return !slices.Contains(names, f.Name) })
}

// searchSeeds runs seeds until one of the wanted checks fails, and logs how many it took. That
// seed must pass without the bug.
func searchSeeds(t *testing.T, cfg simConfig, faults []harness.Fault, want ...string) {
	t.Helper()
	searchSeedsWith(t, simulate, cfg, faults, want...)
}

// firstOf returns the first violation of a check.
func firstOf(vs []harness.Verdict, check string) string {
	for _, v := range vs {
		if v.Check == check && len(v.Faults) > 0 {
			return check + ": " + v.Faults[0]
		}
	}
	return ""
}

// simulation runs one seed.
type simulation func(*testing.T, simConfig, []harness.Fault) (*harness.History, []harness.Step, []harness.Verdict)

func searchSeedsWith(t *testing.T, simulate simulation, cfg simConfig, faults []harness.Fault, want ...string) {
	t.Helper()
	if delegated(t, cfg.defect) {
		return
	}
	// A seed does not determine goroutine scheduling. With this limit, a bug that one seed in
	// 25 finds is missed once in ten million searches. Only a miss runs all seeds.
	const most = 400
	for i := range most {
		cfg.seed = *fromFlag + int64(i)
		h, steps, extra := simulate(t, cfg, faults)
		r := &harness.Report{History: h, Schedule: steps, Verdicts: append(harness.Check(h), extra...)}
		failed := harness.FailedChecks(r.Verdicts)
		for _, w := range want {
			if slices.Contains(failed, w) {
				t.Logf("%s: caught by %v after %d seeds, the last with %v of cluster time: %s", cfg.defect, failed, i+1, h.Meta.Length.Round(time.Second), firstOf(r.Verdicts, w))
				// The same seed must pass without the bug.
				cfg.defect = ""
				defect.Without(func() {
					h, steps, extra := simulate(t, cfg, faults)
					verify(t, h, steps, extra...)
				})
				return
			}
		}
	}
	t.Errorf("%s was not caught by any of %v in %d seeds", cfg.defect, want, most)
}

// longTiming has a TTL long enough for clocks to drift apart in it.
var longTiming = node.Timing{
	SessionTTL: 10 * time.Second, RenewInterval: 800 * time.Millisecond, Margin: time.Second, StopBudget: 500 * time.Millisecond,
	DrainTimeout: 2 * time.Second, KillTimeout: time.Second, RaftTimeout: 300 * time.Millisecond,
}

// TestDefect plants bugs in the core of the lease protocol.
func TestDefect(t *testing.T) {
	skipIfRaceOrShort(t)
	solo := []string{"solo1", "solo2", "solo3"}

	t.Run("no_margin", func(t *testing.T) {
		t.Parallel()
		// Clock rates at the assumed limits, and cuts long enough for a session to expire.
		searchSeeds(t, simConfig{name: "no margin", rates: []float64{0.975, 1.025, 1.025}, defect: "NoMargin", singletons: solo, timing: longTiming, late: true, restless: 30, lasts: 12 * time.Second},
			only("cut", "cut-outgoing", "step-down"), harness.CheckOverlap)
	})
	t.Run("release_by_key", func(t *testing.T) {
		t.Parallel()
		searchSeeds(t, simConfig{name: "release by key", defect: "ReleaseByKey", singletons: solo},
			simFaults(), harness.CheckRegister, harness.CheckOverlap)
	})
	t.Run("ack_before_commit", func(t *testing.T) {
		t.Parallel()
		searchSeeds(t, simConfig{name: "ack before commit", defect: "AckBeforeCommit", singletons: solo},
			only("isolate-leader", "cut", "cut-outgoing", "crash"), harness.CheckAcks)
	})
	t.Run("expiry_without_term", func(t *testing.T) {
		t.Parallel()
		runDirected(t, directedCase{name: "expiry without term", defect: "ExpiryWithoutTerm", schedule: staleExpiry, want: harness.CheckOverlap})
	})
	t.Run("verify_leader_as_proof", func(t *testing.T) {
		t.Parallel()
		runDirected(t, directedCase{name: "VerifyLeader as proof", defect: "VerifyLeaderProof", schedule: frozenLeader, want: harness.CheckOverlap, edit: func(c *simConfig) { c.raftLease = true }})
	})
}

// directedCase is a bug with a scripted schedule that exposes it, for interleavings that
// random schedules rarely produce.
type directedCase struct {
	name     string
	defect   string
	schedule func(t *testing.T, s *simCluster)
	want     string // the check that must fail
	// edit, if set, changes the cluster's configuration.
	edit func(*simConfig)
}

// runDirected runs a case without the bug, which must pass, and with it, which must be caught.
// Election timing is random, so it retries if the interleaving is missed.
func runDirected(t *testing.T, d directedCase) {
	t.Helper()
	if defect.Delegate(t, d.defect) {
		return
	}
	const tries = 30
	for try := range tries {
		cfg := directedConfig(int64(2*(try%5) + 2)) // even seeds take no extra snapshots
		cfg.name = d.name
		if d.edit != nil {
			d.edit(&cfg)
		}
		var r *harness.Report
		defect.Without(func() { r = runSchedule(t, cfg, d.schedule) })
		if failed := harness.FailedChecks(r.Verdicts); len(failed) > 0 {
			_ = r.Write(reportDir(t))
			t.Fatalf("%s: the product without the bug failed %v: %v", d.name, failed, r.Faults())
		}
		cfg.defect = d.defect
		r = runSchedule(t, cfg, d.schedule)
		if failed := harness.FailedChecks(r.Verdicts); slices.Contains(failed, d.want) {
			t.Logf("%s: caught by %v, %d runs of a directed schedule: %s", d.name, failed, try+1, firstOf(r.Verdicts, d.want))
			return
		}
		_ = r.Write(reportDir(t))
	}
	t.Errorf("%s was not caught by %s in %d runs of its directed schedule", d.name, d.want, tries)
}

func runSchedule(t *testing.T, cfg simConfig, schedule func(t *testing.T, s *simCluster)) *harness.Report {
	h := &harness.History{}
	var logs []harness.Verdict
	synctest.Test(t, func(t *testing.T) {
		s := newSim(t, cfg)
		if s.ready(30 * time.Second) {
			schedule(t, s)
		} else {
			t.Error("the cluster was not ready within 30 s")
		}
		h, _ = s.finish()
		logs = s.logs.verdicts()
	})
	return &harness.Report{History: h, Verdicts: append(harness.Check(h), logs...)}
}

// directedConfig returns a quiet cluster with equal clocks, whose work always uses its whole
// stop budget.
func directedConfig(seed int64) simConfig {
	return simConfig{
		seed: seed, singletons: []string{"solo1"}, rates: []float64{1, 1, 1}, late: true, restless: -1,
		timing: node.Timing{
			SessionTTL: 4 * time.Second, RenewInterval: 300 * time.Millisecond, Margin: 400 * time.Millisecond, StopBudget: 300 * time.Millisecond,
			DrainTimeout: 2 * time.Second, KillTimeout: time.Second, RaftTimeout: 300 * time.Millisecond,
		},
	}
}

// holder waits until key is held and returns the name of the node that runs it.
func (s *simCluster) holder(key string) string {
	for range 500 {
		for _, name := range s.names {
			if p := s.processOf(name); p != nil {
				if lease, ok := p.n.View().Lease(key); ok && lease.State == fsm.Held {
					return lease.Who.NodeID
				}
			}
		}
		time.Sleep(20 * time.Millisecond)
	}
	return ""
}

// leads waits for a serving leader other than not, and returns it.
func (s *simCluster) leads(not string) string {
	for range 500 {
		if l := s.Leader(); l != "" && l != not {
			return l
		}
		time.Sleep(20 * time.Millisecond)
	}
	return ""
}

// staleExpiry delivers an expiry that was decided in an earlier term. A new leader has renewed
// the session since, so its holder correctly keeps working.
func staleExpiry(t *testing.T, s *simCluster) {
	holder := s.holder("solo1")
	first := s.Leader()
	st := s.processOf(first).n.Status()
	sess, ok := s.processOf(holder).n.View().NodeSession(holder)
	if !ok {
		t.Errorf("%s has no session", holder)
		return
	}
	late := &fsm.ExpireSession{SessionId: sess.ID, Term: st.Term}
	s.r.Notef(first, "decides in term %d to expire the session of %s; the proposal is delayed", st.Term, holder)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	if err := s.processOf(first).n.StepDown(ctx, ""); err != nil {
		t.Errorf("step down: %v", err)
		return
	}
	second := s.leads(first)
	time.Sleep(time.Second) // the new leader renews the session several times
	// Partition the holder briefly, so that it does not see the entry at once. Its session is
	// valid for several more seconds.
	s.net.Isolate(holder)
	healed := s.r.Fault("cut", []string{holder}, "cut "+holder)
	via := second
	if via == holder {
		via = s.leads(holder)
	}
	s.r.Notef(via, "the proposal of term %d arrives", st.Term)
	_, err := s.processOf(via).n.Submit(ctx, late)
	s.r.Notef(via, "result: %v", err)
	time.Sleep(2 * time.Second)
	s.net.Rejoin(holder)
	healed()
}

// frozenLeader freezes the leader while heartbeat responses are in flight, lets another node
// be elected, and thaws it just when it could mistake the old responses for new ones:
//
//	   0 ms  both followers' responses are delayed, one 80 ms more than the other
//	  70 ms  the leader freezes: its main loop in a log write, its clock, its messages
//	  later  a follower is elected and gives every session a full TTL
//	1700+    the first old response arrives, so raft's leader lease looks fresh
//	1775     the leader resumes and verifies its leadership for a new keep-alive
//	1780+    the second old response arrives after that request, and counts
//	1850     the leader is partitioned before it learns of its successor
func frozenLeader(t *testing.T, s *simCluster) {
	a := s.holder("solo1")
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if l := s.Leader(); l != a {
		if err := s.processOf(l).n.StepDown(ctx, a); err != nil {
			t.Errorf("step down: %v", err)
			return
		}
	}
	for s.Leader() != a && ctx.Err() == nil {
		time.Sleep(20 * time.Millisecond)
	}
	time.Sleep(2 * time.Second)
	var others []string
	for _, n := range s.names {
		if n != a {
			others = append(others, n)
		}
	}
	begin := s.r.Now()
	at := func(d time.Duration) { time.Sleep(max(0, begin+d-s.r.Now())) }
	ms := time.Millisecond

	healed := s.r.Fault("freeze", []string{a}, "freeze leader "+a)
	s.net.SetDelay(others[0], a, 1700*ms, 0)
	s.net.SetDelay(others[1], a, 1780*ms, 0)
	at(70 * ms)
	s.parked.Store(&park{node: a, until: make(chan struct{})})
	go func() { // any write parks raft's main loop
		_, _ = s.processOf(a).n.Submit(ctx, &fsm.OpenSession{SessionId: "0123456789abcdef0123456789abcdef", TtlMs: 5000, Name: "any write"})
	}()
	s.clock(a).Freeze()
	s.net.SetDelay(a, others[0], 30*time.Second, 0)
	s.net.SetDelay(a, others[1], 30*time.Second, 0)
	for s.leaderAmong(others) == "" && s.r.Now() < begin+1700*ms {
		time.Sleep(10 * ms)
	}
	s.r.Notef(a, "%q leads since %v", s.leaderAmong(others), s.r.Now()-begin)
	at(1775 * ms)
	close(s.parked.Swap(nil).until)
	s.clock(a).Thaw()
	at(1850 * ms)
	s.net.Isolate(a)
	at(9 * time.Second)
	s.net.HealAll()
	healed()
}

// leaderAmong returns the serving leader if it is one of names, or else "".
func (s *simCluster) leaderAmong(names []string) string {
	for _, n := range names {
		if p := s.processOf(n); p != nil && p.n.Status().Role == "leader" {
			return n
		}
	}
	return ""
}
