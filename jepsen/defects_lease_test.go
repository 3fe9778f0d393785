package jepsen_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/clock"
	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/jepsen/internal/harness"
	"github.com/miwnode/miwnode/node"
)

// TestDefect_Lease plants bugs in the rules for granting, validating and ending a lease.
func TestDefect_Lease(t *testing.T) {
	skipIfRaceOrShort(t)
	solo := []string{"solo1", "solo2", "solo3"}
	for _, d := range []struct {
		name   string
		defect string
		faults []string
		want   string
	}{
		{"grant to a dead session", "DeadGrant", []string{"crash", "cut"}, harness.CheckTakeOver},
		{"re-elected leader keeps its old deadlines", "OldDeadlines", []string{"step-down"}, harness.CheckOverlap},
		{"a drain forgets a run", "DrainForgets", []string{"restart"}, harness.CheckOverlap},
	} {
		t.Run(d.name, func(t *testing.T) {
			t.Parallel()
			searchSeeds(t, simConfig{name: d.name, defect: d.defect, singletons: solo}, only(d.faults...), d.want)
		})
	}
	for _, d := range []directedCase{
		{name: "renewal counted before its revision is local", defect: "UncoveredAnswers", schedule: laggingHolder},
		{name: "grant extends validity", defect: "AcquireTrusts", schedule: acquiringHolder, edit: renewSeldom},
		{name: "restart proof from a copied data directory", defect: "CopyProof", schedule: copiedDataDir},
	} {
		t.Run(d.name, func(t *testing.T) {
			t.Parallel()
			d.want = harness.CheckOverlap
			runDirected(t, d)
		})
	}
}

// follower returns the holder of key, after transferring leadership away from it if necessary.
func (s *simCluster) follower(t *testing.T, key string) string {
	a := s.holder(key)
	if a == s.Leader() {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		if err := s.processOf(a).n.StepDown(ctx, ""); err != nil {
			t.Errorf("step down: %v", err)
		}
		s.leads(a)
	}
	time.Sleep(2 * time.Second) // let all nodes learn of the leader and renew
	if b := s.holder(key); b != a || s.Leader() == a {
		t.Errorf("%s holds %s and %s is the leader; want %s to hold it as a follower", b, key, s.Leader(), a)
	}
	return a
}

// others returns all nodes except the given ones.
func (s *simCluster) others(but ...string) []string {
	return slices.DeleteFunc(slices.Clone(s.names), func(n string) bool { return slices.Contains(but, n) })
}

// laggingHolder revokes a lease while its holder's disk hangs. The holder's keep-alives
// succeed, but its replica lacks the revoke when the key is freed.
func laggingHolder(t *testing.T, s *simCluster) {
	a := s.follower(t, "solo1")
	p := s.processOf(s.Leader())
	lease, _ := p.n.View().Lease("solo1")
	healed := s.r.Fault("slow-disk", []string{a}, a+" can't write to its log")
	held := &park{node: a, until: make(chan struct{})}
	s.parked.Store(held)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	_, err := p.n.Submit(ctx, &fsm.Revoke{Key: "solo1", Token: lease.Token, By: "operator"})
	s.r.Notef(a, "token %d of solo1 is revoked: %v", lease.Token, err)
	time.Sleep(8 * time.Second)
	s.parked.Store(nil)
	close(held.until)
	healed()
}

// renewSeldom makes the renew interval longer than the margin, so that an acquire can be sent
// more than a margin after the last keep-alive.
func renewSeldom(cfg *simConfig) { cfg.timing.RenewInterval = 2 * time.Second }

// acquiringHolder partitions a holder that keeps acquiring other keys.
func acquiringHolder(t *testing.T, s *simCluster) {
	a := s.follower(t, "solo1")
	n := s.processOf(a).n
	sess, _ := n.View().NodeSession(a)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	// Each seed stops at a different point between two keep-alives.
	until := s.r.Now() + 4*time.Second + time.Duration(s.cfg.seed)*350*time.Millisecond
	for i := 0; s.r.Now() < until; i++ {
		_, _ = n.Submit(ctx, &fsm.Acquire{Key: fmt.Sprintf("other/%d", i), SessionId: sess.ID, Holder: "by hand"}) // the node releases it
		time.Sleep(50 * time.Millisecond)
	}
	s.net.Isolate(a)
	healed := s.r.Fault("cut", []string{a}, "cut "+a)
	time.Sleep(8 * time.Second)
	s.net.Rejoin(a)
	healed()
}

// copiedDataDir copies the data directory of a running holder and starts the copy on the same
// machine, like a backup that is restored too early.
func copiedDataDir(t *testing.T, s *simCluster) {
	a := s.follower(t, "solo1")
	i := s.node(a).index
	dir := filepath.Join(filepath.Dir(s.c.Dir(i)), "copy")
	synctest.Wait() // no write is in progress
	if err := os.CopyFS(dir, os.DirFS(s.c.Dir(i))); err != nil {
		t.Errorf("copy: %v", err)
		return
	}
	kill := make(chan struct{})
	host := s.net.Host("copy")
	cfg := s.c.Config(i)
	cfg.DataDir, cfg.Network, cfg.Bind, cfg.Moved = dir, host, host.IP()+":7400", true
	node.SetTestHooks(&cfg, failpoint.Hooks{Clock: clock.NewTestClock(1, 0), Kill: kill, KernelBoot: "kernel-of-" + s.c.Host(i), JournalBytes: nodetest.JournalBytes})
	n, err := node.New(cfg)
	if err != nil {
		t.Errorf("start the copy: %v", err)
		return
	}
	s.net.Isolate(a) // a copy is refused while the original responds
	defer s.net.Rejoin(a)
	healed := s.r.Fault("copy", []string{a}, "a copy of the data directory of "+a+" is started")
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = n.Run(context.Background())
	}()
	time.Sleep(10 * time.Second)
	close(kill)
	<-done
	s.Crash(a) // the original is locked out permanently
	healed()
}
