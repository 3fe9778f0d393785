package jepsen_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/stateversion"
	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// The number of membership seeds at full size, without and with the race detector.
const (
	memberSeeds = 56
	memberRaced = 7
)

// outdatedVersion is the state version from which nodes are upgraded.
const outdatedVersion = stateversion.Oldest - 1

// setVersions gives a node the state versions of its release. With an upgrade delay, an outdated node
// supports the newest version, and the first upgraded one ends the delay. Without a delay, an outdated
// node lacks that version, and the upgraded ones serve beside it.
func (s *simCluster) setVersions(sn *simNode, hooks *failpoint.Hooks) {
	switch outdated, delays := sn.outdated.Load(), delaysUpgrade(s.cfg.seed); {
	case outdated && !delays:
		hooks.Version = outdatedVersion
	case outdated, s.cfg.outdated && !delays:
		hooks.OldestVersion = outdatedVersion
	}
}

// TestSimMembers changes the membership under all other faults: data directories are lost,
// nodes are replaced, a fourth joins, and all are upgraded one at a time.
func TestSimMembers(t *testing.T) {
	runSeeds(t, memberSeeds, memberRaced, func(seed int64) seedRun {
		cfg := singletonsConfig(seed, "changing members under random faults")
		cfg.outdated = true
		switch seed % 5 {
		case 0:
			cfg.nodes = 5
		case 1, 2:
			cfg.nodes, cfg.latecomer = 4, true
		}
		return seedRun{run: simulate, faults: append(simFaults(), memberFaults()...), cfg: cfg}
	}, enoughSingletons)
}

// memberFaults returns the faults that change the membership. Each records its own window.
func memberFaults() []harness.Fault {
	fault := func(name string, weight int, do func(s *simCluster, sn *simNode)) harness.Fault {
		return harness.Fault{
			Name: name, Weight: weight, Late: true,
			Inject: func(_ context.Context, n *harness.Nemesis, step harness.Step) error {
				s := n.C.(*simCluster)
				do(s, s.node(step.Node))
				return nil
			},
			Heal: func(_ context.Context, n *harness.Nemesis, step harness.Step) error {
				return n.C.Start(step.Node, false)
			},
		}
	}
	return []harness.Fault{
		fault("wipe", 30, func(s *simCluster, sn *simNode) { s.wipe(sn, false) }),
		fault("replace", 20, func(s *simCluster, sn *simNode) { s.wipe(sn, true) }),
		fault("join", 20, func(s *simCluster, _ *simNode) { s.join() }),
		fault("upgrade", 50, func(s *simCluster, _ *simNode) { s.upgrade() }),
	}
}

// wipe kills a node and empties its data directory for the next start. If renamed, the node
// also gets a new ID.
func (s *simCluster) wipe(sn *simNode, renamed bool) {
	if !s.Up(sn.name) || !s.change("wipe", sn) {
		return
	}
	s.mu.Lock()
	sn.wiped = true
	if renamed {
		sn.id = fmt.Sprintf("%s-%d", sn.name, sn.boots)
	}
	s.mu.Unlock()
	s.Crash(sn.name)
}

// join starts the latecomer, if there is one.
func (s *simCluster) join() {
	sn := s.node(s.names[len(s.names)-1])
	if sn.absent.Load() == nil || !s.change("join", sn) {
		return
	}
	(*sn.absent.Swap(nil))()
	if err := s.Start(sn.name, false); err != nil {
		s.t.Error(err)
	}
}

// change begins a change of one member, which counts as faulty until all nodes know it as a
// voter. It returns false while another change is in progress, because losing two of three
// data directories loses the cluster.
func (s *simCluster) change(what string, sn *simNode) bool {
	if !s.changing.CompareAndSwap(false, true) {
		return false
	}
	over := s.r.Fault(what, []string{sn.name}, what+" "+sn.name)
	s.wg.Go(func() {
		for whole := false; !whole && s.ctx.Err() == nil; whole = len(s.notReady()) == 0 {
			time.Sleep(100 * time.Millisecond) // in a bubble
		}
		over()
		s.changing.Store(false)
	})
	return true
}

// upgrade restarts the next outdated node with the newest state version.
func (s *simCluster) upgrade() {
	for _, name := range s.names {
		if !s.Up(name) || !s.node(name).outdated.Swap(false) {
			continue
		}
		over := s.r.Fault("restart", []string{name}, "upgrade "+name)
		_ = s.Leave(s.ctx, name) // never fails
		if err := s.start(name, false, over); err != nil {
			s.t.Error(err)
		}
		return
	}
}

// present returns all nodes except vacant hosts and a latecomer that has not joined.
func (s *simCluster) present() []string {
	return slices.DeleteFunc(slices.Clone(s.names), func(name string) bool { return s.node(name).absent.Load() != nil })
}

// notReady describes the nodes that are not ready or know the wrong number of voters.
func (s *simCluster) notReady() (faults []string) {
	present := s.present()
	for _, name := range present {
		p := s.processOf(name)
		if p == nil {
			faults = append(faults, name+" is down")
		} else if st := p.n.Status(); !st.Ready || st.Quorum.Voters != min(len(present), harness.DefaultVoters) {
			faults = append(faults, fmt.Sprintf("%s is %s and knows %d voters of %d; %s", name, st.Role, st.Quorum.Voters, len(present), st.ReadyReason))
		}
	}
	return faults
}

// delaysUpgrade reports whether the nodes have an upgrade delay that outlasts the run.
// Otherwise they have none.
func delaysUpgrade(seed int64) bool { return seed/2%2 == 0 }

// unrecovered is notReady plus a check that the state version is the newest that all members
// support and the upgrade delay allows.
func (s *simCluster) unrecovered() []string {
	faults, want := s.notReady(), []uint32{fsm.Version}
	outdated := func(name string) bool { return s.node(name).outdated.Load() }
	upgraded := func(name string) bool { return !outdated(name) }
	switch delays := delaysUpgrade(s.cfg.seed); {
	case delays && slices.ContainsFunc(s.present(), upgraded):
		want = []uint32{stateversion.Oldest}
	case delays:
		// An outdated node runs the code of this release, which uses the features of the oldest version
		// without a check. The first use, such as a release after a lost session, ends the delay.
		want = []uint32{outdatedVersion, stateversion.Oldest}
	case slices.ContainsFunc(s.present(), outdated):
		want = []uint32{outdatedVersion}
	}
	if p := s.any(); p != nil && !slices.Contains(want, p.n.View().Cluster().Version) {
		faults = append(faults, fmt.Sprintf("the state version is %d, want one of %d", p.n.View().Cluster().Version, want))
	}
	return faults
}

// recovery gives a healed cluster time to recover, and returns the verdict.
func (s *simCluster) recovery() harness.Verdict {
	faults := s.unrecovered()
	for end := time.Now().Add(10 * time.Second); len(faults) > 0 && time.Now().Before(end); faults = s.unrecovered() {
		time.Sleep(100 * time.Millisecond) // in a bubble
	}
	return harness.Verdict{Check: harness.CheckRecovery, OK: len(faults) == 0, Checked: len(s.present()), Faults: faults}
}
