package jepsen_test

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"
	"unicode"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/hook/testhook"
	"github.com/miwnode/miwnode/node"
	"github.com/miwnode/miwnode/transport"
)

// The replicas of TestSimRecovery, with their DNS, their links and their failpoints. All of it runs
// in a bubble.

// recoverySim is a lifecycleSim in which a replica is listed independently of its process.
type recoverySim struct {
	*lifecycleSim
	settings recoveryConfig
	trap     atomic.Pointer[recoveryTrap]
	// resetTrap is the step at which a replica that has given up its generation loses the one that won.
	resetTrap atomic.Pointer[failpoint.Name]
	// admissionTrap runs when a running node has stored its cluster ID.
	admissionTrap atomic.Pointer[func()]

	// Guarded by mu:
	pods     []*recoveryPod // in the order of all, without replica 0
	listings dnsModel
	cut      map[[2]*recoveryPod]bool
	progress map[string]*clusterProgress // by cluster ID
	latest   string                      // the ID of the cluster or generation that began last
	records  recoveryHistory
}

// recoveryPod is a replica as its orchestrator sees it.
type recoveryPod struct {
	*lifecycleReplica
	latest   atomic.Pointer[processRecord] // a trap may outlive the process that it is to kill
	listing  *dnsRecord
	sides    uint64          // one bit for each partition; replicas reach each other if all are equal
	kill     func()          // kills the latest process without waiting for anything
	member   atomic.Bool     // it had a cluster at the last poll
	status   node.Status     // of the last poll
	applied  timedCheckpoint // the newest that it had while ready; zero once it is unlisted
	hadState bool            // applied has been set
	block    *blockRecord    // of its last lookup

	lastCluster string // the last cluster ID that it had
	replacedIn  string // its cluster when it was unlisted; see deleteUnreachingReturners
}

func newRecoverySim(t *testing.T, cfg recoveryConfig) *recoverySim {
	s := &recoverySim{
		lifecycleSim: newLifecycleSim(t, cfg.lifecycleConfig), settings: cfg,
		listings: dnsModel{maxLag: 30 * time.Second}, cut: map[[2]*recoveryPod]bool{}, progress: map[string]*clusterProgress{},
	}
	s.records.lifecycleHistory = &s.history
	s.editConfig, s.editHooks, s.onRun = s.configurePod, s.hookPod, s.saveCheckpoints
	return s
}

func (s *recoverySim) configurePod(r *lifecycleReplica, c *node.Config) {
	c.Network = recoveryNetwork{c.Network, s, s.pods[r.index-1]}
	c.AutoRecover, c.BootstrapExpect, c.Voters, c.Timing = autoRecoverWait, s.settings.bootstrapExpect, s.settings.voters, s.settings.timing
	if len(s.history.runs) > 0 { // a delay of the first bootstrap would only cost time
		c.BootstrapGrantDelay = s.settings.drainTime() + s.settings.clientTTL
	}
}

// recoveryTrap is a crash at a failpoint. It counts the hits on all nodes, from the first promise of
// a node that has a cluster.
type recoveryTrap struct {
	step           failpoint.Name
	killsInitiator bool // instead of the node that has reached the step
	left           atomic.Int64
	initiator      atomic.Pointer[func()] // kills the node of the first promise
}

func (s *recoverySim) hookPod(r *lifecycleReplica, h *failpoint.Hooks) {
	p, process := s.pods[r.index-1], r.process
	p.latest.Store(process)
	hooks := testhook.Of(h)
	hooks.RestartsInPlace = true
	testhook.Attach(h, hooks)
	kill := func() {
		if p.latest.Load() == process && !process.killed.Swap(true) {
			s.nodes.Kill(r.index)
			s.wg.Go(func() { s.locked(func() { s.recordKill(r, process) }) })
		}
	}
	p.kill, p.block = kill, nil
	has := func(file string) bool {
		_, err := os.Stat(filepath.Join(s.nodes.Dir(r.index), file))
		return err == nil
	}
	reset, former := has("reset.json") && !has("lost.json"), p.status.ClusterID
	h.SnapshotEntries = s.settings.snapshotEntries
	h.Step = func(step failpoint.Name) error { // it may run under the node's locks, so it must not take s.mu
		if t := s.resetTrap.Load(); reset && t != nil && *t == step && s.resetTrap.CompareAndSwap(t, nil) {
			s.wg.Go(func() { s.locked(func() { s.killWinners(p, former) }) })
		}
		if t := s.admissionTrap.Load(); t != nil && step == failpoint.IdentityWritten && s.nodes.Running(r.index) {
			(*t)()
		}
		if t := s.trap.Load(); t != nil && !process.killed.Load() && s.nodes.Running(r.index) {
			if step == failpoint.CommitmentWrite && p.member.Load() {
				t.initiator.CompareAndSwap(nil, &kill)
			}
			switch initiator := t.initiator.Load(); {
			case initiator == nil || step != t.step || t.left.Add(-1) != 0:
			case t.killsInitiator:
				(*initiator)()
			default:
				kill()
			}
		}
		if process.killed.Load() {
			return errDead
		}
		return nil
	}
}

// killWinners kills the members of all generations but the one that loser has just left. The caller
// holds s.mu.
func (s *recoverySim) killWinners(loser *recoveryPod, former string) {
	if loser.process.ready != notYet {
		return
	}
	s.count("loss of the winning generation", true)
	if loser.hadState && loser.applied.value == 0 && loser.listing.until == notYet {
		loser.applied = timedCheckpoint{former, 1} // it has returned, so any checkpoint will do
	}
	for _, p := range s.pods {
		if p != loser && p.running() && p.member.Load() && p.status.ClusterID != former {
			p.kill()
		}
	}
}

// relink makes the links agree with the sides of the replicas. The caller holds s.mu.
func (s *recoverySim) relink() {
	for i, a := range s.pods {
		for _, b := range s.pods[:i] {
			link, cut := [2]*recoveryPod{a, b}, a.sides != b.sides
			if cut && !s.cut[link] {
				s.nodes.Cut(a.index, b.index)
			} else if !cut && s.cut[link] {
				s.nodes.Heal(a.index, b.index)
			}
			s.cut[link] = cut
		}
	}
}

// recoveryNetwork is a replica's network, with the join name resolved from the listings.
type recoveryNetwork struct {
	transport.Network
	sim *recoverySim
	pod *recoveryPod
}

// Lookup implements transport.Network. It records each answer that must prevent a recovery.
func (n recoveryNetwork) Lookup(ctx context.Context, name string) ([]string, error) {
	if name != ownJoinName {
		return n.Network.Lookup(ctx, name)
	}
	s, p := n.sim, n.pod
	s.mu.Lock()
	defer s.mu.Unlock()
	addrs, partial := s.listings.answer(p.listing, s.now(), func(string) bool { return false })
	var reason string
	for _, addr := range addrs {
		if !slices.ContainsFunc(s.pods, func(q *recoveryPod) bool { return q.running() && q.sides == p.sides && q.addr() == addr }) {
			reason = addr + " is listed and silent"
		}
	}
	if partial || !slices.Contains(addrs, p.addr()) {
		reason = "its lookups fail or omit it"
	}
	switch {
	case reason == "" || !p.running():
		p.block = nil
	case p.block != nil && p.block.reason == reason:
		p.block.until = s.now()
	default:
		p.block = &blockRecord{p.node.ID(), reason, s.now(), s.now()}
		s.records.blocks = append(s.records.blocks, p.block)
	}
	return lookupResult(name, addrs, partial)
}

// poll records the state of the running replicas. The caller holds s.mu.
func (s *recoverySim) poll() {
	for _, p := range s.pods {
		if !p.running() {
			continue
		}
		was, is := p.status, p.node.Status()
		p.status = is
		p.member.Store(is.ClusterID != "")
		if is.ClusterID != was.ClusterID || is.Role != was.Role {
			s.notef("%s has the role %s in %q", p.process.name, is.Role, shortCluster(is.ClusterID))
		}
		if is.RecoveryWait != "" && !sameApartFromNumbers(is.RecoveryWait, was.RecoveryWait) {
			s.notef("%s waits: %s", p.process.name, is.RecoveryWait)
		}
		if is.ClusterID != "" {
			p.lastCluster = is.ClusterID
			s.progressOf(is.ClusterID)
		}
		if r := is.LastRecovery; r.NodeID != "" {
			s.recordRecovery(recoveryRecord{r.At.Sub(s.began), r.NodeID})
		}
		if c, ok := p.node.View().Checkpoint("singleton"); ok && is.Ready && p.listing.until == notYet && !s.tentative(p.node.View(), checkpointTime(c.Value)) {
			p.hadState = true
			p.applied = timedCheckpoint{is.ClusterID, max(checkpointTime(c.Value), p.applied.valueIn(is.ClusterID))}
		}
	}
}

// tentative reports whether a checkpoint may exist only in a provisional generation. A recovery applies
// entries that were never committed, and the former majority rightly lacks them if it returns.
func (s *recoverySim) tentative(view *fsm.View, value time.Duration) bool {
	for _, progress := range s.progress {
		if value <= progress.saved {
			return false
		}
	}
	return view.Cluster().Generation > 1 && view.Cluster().GrantBar > 0
}

// valueIn returns the value of c if it belongs to any generation of a cluster, and otherwise 0.
func (c timedCheckpoint) valueIn(cluster string) time.Duration {
	if clusterOrigin(c.cluster) != clusterOrigin(cluster) {
		return 0
	}
	return c.value
}

func sameApartFromNumbers(a, b string) bool {
	return a == b || slices.Equal(strings.FieldsFunc(a, unicode.IsDigit), strings.FieldsFunc(b, unicode.IsDigit))
}

// recordRecovery adds a recovery to the history unless it is known. The caller holds s.mu.
func (s *recoverySim) recordRecovery(r recoveryRecord) {
	h := &s.records
	if slices.Contains(h.recoveries, r) {
		return
	}
	h.recoveries = append(h.recoveries, r)
	s.notef("%.12s has recovered at %v", r.nodeID, r.at)
	values := map[time.Duration]bool{}
	for _, p := range s.pods {
		values[p.applied.value] = true
	}
	delete(values, 0)
	s.count("recovery", true)
	s.count("several recoveries", len(h.recoveries) > 1)
	s.count("survivors with different checkpoints", len(values) > 1)
	s.count("recovery after a blocked wait", slices.ContainsFunc(h.blocks, func(b *blockRecord) bool {
		return b.nodeID == r.nodeID && b.until-b.from >= noticeLimit
	}))
}

// count records an ingredient if it is used. The caller holds s.mu.
func (s *recoverySim) count(ingredient string, used bool) {
	s.ingredients[ingredient] = s.ingredients[ingredient] || used
}
