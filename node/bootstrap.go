package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/hook/testhook"
	"github.com/miwnode/miwnode/node/internal/discovery"
	"github.com/miwnode/miwnode/node/internal/protocol"
	"github.com/miwnode/miwnode/node/nodepb"
	"github.com/miwnode/miwnode/transport"
)

// missingHostWait is how long a new node waits for a join address at which nothing runs, before
// it may bootstrap without it. A member there may be restarting.
const missingHostWait = 5 * time.Second

// missingHalfWait replaces missingHostWait while at least half of a list of hosts is missing. Those
// hosts may be a whole cluster that is restarting.
const missingHalfWait = 2 * time.Minute

// bootstrapSet selects the initial members of a cluster: the n smallest IDs among the nodes
// that see each other and expect n. It returns nil if there are too few, or if a peer belongs
// to a cluster or is committed to an attempt.
func bootstrapSet(self *nodepb.Peer, peers []*nodepb.Peer, n int) []*nodepb.Peer {
	set := []*nodepb.Peer{self}
	for _, p := range peers {
		if p.ClusterId != "" || p.PromisedTo != "" {
			return nil
		}
		if int(p.Expect) == n && p.NodeId != self.NodeId && !p.Leaving {
			set = append(set, p)
		}
	}
	if n < 1 || len(set) < n {
		return nil
	}
	slices.SortFunc(set, func(a, b *nodepb.Peer) int { return strings.Compare(a.NodeId, b.NodeId) })
	return set[:n]
}

// commonPeerVersion returns the newest state version that all peers support. A new cluster
// starts at a version that every initial member can apply.
func commonPeerVersion(peers []*nodepb.Peer) uint32 {
	version := fsm.Version
	for _, p := range peers {
		version = min(version, max(1, p.MaxVersion))
	}
	return version
}

// bootstrap makes one attempt to create a cluster, which either succeeds or is abandoned for
// good. The node commits first and looks for competitors afterwards. So of two initiators that can
// reach each other, at least one sees the other's commitment, even if their sets are disjoint.
// jepsen/model/bootstrap.pml is a model of this.
//
// blocked is the reason why the attempt failed. err is an error of the node's storage.
func (m *membership) bootstrap(ctx context.Context, set []*nodepb.Peer) (blocked, err error) {
	want := bootstrapCommitment{ClusterID: uuid.NewString(), Initiator: m.n.ident.ID, Version: commonPeerVersion(set)}
	for _, p := range set {
		want.Members = append(want.Members, p.NodeId)
	}
	if err := m.commitments.commit(want); err != nil {
		return err, nil // another initiator was first
	}
	blocked = m.collectCommitments(m.staying, want, set)
	if blocked == nil && !m.n.cfg.hooks.Defects.NoBootstrapCheck {
		blocked = m.checkNoCluster(m.staying)
	}
	if blocked != nil {
		err = m.commitments.abandon(want.ClusterID)
	} else if err = m.writeFirstConfiguration(ctx, want.Members); err == nil {
		m.n.log.Info("cluster bootstrapped", "cluster", want.ClusterID, "members", want.Members)
		err = m.adopt(want.ClusterID)
	}
	if err != nil {
		return nil, err
	}
	// The members adopt the cluster before the first election, or are released.
	syncutil.Each(set[1:], func(p *nodepb.Peer) error { _, err := m.discoverAddr(ctx, p.Addr); return err })
	m.n.raft.Campaign(ctx, m.n.raft.Term())
	return blocked, nil
}

// collectCommitments requests a commitment from every other member of the set.
func (m *membership) collectCommitments(ctx context.Context, want bootstrapCommitment, set []*nodepb.Peer) error {
	ctx, cancel := context.WithTimeout(ctx, m.n.latency.Stretch(discovery.Timeout))
	defer cancel()
	return cmp.Or(syncutil.Each(set[1:], func(p *nodepb.Peer) error {
		reply := &nodepb.PromiseReply{}
		err := m.n.callAddr(ctx, p.Addr, p.NodeId, protocol.MethodPromise, &nodepb.PromiseRequest{ClusterId: want.ClusterID, Members: set}, reply)
		if err == nil && !reply.Given {
			err = errors.New(reply.Reason)
		}
		if err != nil {
			return fmt.Errorf("node %s did not commit to the bootstrap: %w", p.NodeId, err)
		}
		return nil
	})...)
}

// checkNoCluster returns nil if no node that this one knows of belongs to a cluster or is
// committed to the attempt of another.
//
// New replicas must not bootstrap beside old ones that they cannot reach, so each join address
// must respond if the node is ephemeral, has seen a cluster, or finds more replicas under one
// name than it expects. Otherwise Join may list hosts that are not up yet, and the node waits
// for those only until missingHostWait or missingHalfWait has passed.
func (m *membership) checkNoCluster(ctx context.Context) error {
	for {
		waited := time.Since(m.joinBegan) >= missingHostWait
		p := m.pollAll(ctx)
		if err := cmp.Or(m.checkPoll(p), context.Cause(ctx)); err != nil || p.Down == nil || waited {
			return err
		}
		m.setBlocked(fmt.Errorf("it waits up to %v for every join address to respond before it bootstraps: %w", missingHostWait, p.Down))
		if err := syncutil.Sleep(ctx, discoverWait); err != nil {
			return err
		}
	}
}

// checkPoll returns why the result of a poll rules out a bootstrap, or nil.
func (m *membership) checkPoll(p discovery.Poll) error {
	own := m.commitments.get()
	for _, peer := range p.Peers {
		switch {
		case peer.ClusterId != "":
			return fmt.Errorf("node %s belongs to cluster %s", peer.NodeId, peer.ClusterId)
		case peer.PromisedTo != "" && peer.PromisedTo != own.ClusterID && !slices.Contains(own.Abandoned, peer.PromisedTo):
			return fmt.Errorf("node %s is committed to another bootstrap", peer.NodeId)
		}
	}
	if err := m.n.wrongSecret(); err != nil {
		return err
	}
	missing := p.Hidden
	if m.n.cfg.Ephemeral || m.sawCluster.Load() || p.Widest > m.n.cfg.BootstrapExpect {
		missing = cmp.Or(missing, p.Down)
	}
	if missing != nil {
		return fmt.Errorf("it bootstraps only after every join address has responded and none belongs to a cluster: %w", missing)
	}
	hostList := len(m.n.cfg.Join) > 1 && !testhook.Of(m.n.cfg.hooks).ImplicitJoin
	if running := len(p.Peers) + 1; hostList && p.Down != nil && p.Absent >= running && time.Since(m.joinBegan) < missingHalfWait {
		return fmt.Errorf("only %d of %d hosts respond, so it waits up to %v for the others before it bootstraps: %w", running, running+p.Absent, missingHalfWait, p.Down)
	}
	return nil
}

// releaseIfOrphaned drops the commitment of an ephemeral node to an initiator that is gone with
// its data directory, and can never release it. That takes the same evidence as a bootstrap.
func (m *membership) releaseIfOrphaned(ctx context.Context, current bootstrapCommitment) error {
	p := m.pollAll(ctx)
	if !p.Complete() || slices.ContainsFunc(p.Peers, current.pending) {
		return nil
	}
	return m.commitments.release(current.Initiator, []string{current.ClusterID})
}

// writeFirstConfiguration writes raft's initial configuration.
func (m *membership) writeFirstConfiguration(ctx context.Context, members []string) error {
	run := m.n.raft.Instance.Load()
	if run == nil {
		return errors.New("raft is not running")
	}
	var cfg raft.Configuration
	for i, id := range members {
		s := raft.Server{ID: raft.ServerID(id), Address: raft.ServerAddress(id)}
		if i >= m.n.cfg.Voters {
			s.Suffrage = raft.Nonvoter
		}
		cfg.Servers = append(cfg.Servers, s)
	}
	if err := m.n.raft.UndoPartialBootstrap(); err != nil {
		return err
	}
	return run.Wait(ctx, run.Raft.BootstrapCluster(cfg))
}

// handlePromise serves an initiator's request for a commitment.
func (m *membership) handlePromise(_ context.Context, peer transport.Identity, q *nodepb.PromiseRequest) (*nodepb.PromiseReply, error) {
	refuse := func(format string, args ...any) (*nodepb.PromiseReply, error) {
		return &nodepb.PromiseReply{Reason: fmt.Sprintf(format, args...)}, nil
	}
	if mine := m.n.ident.ClusterID(); mine != "" {
		if mine == q.ClusterId {
			return &nodepb.PromiseReply{Given: true}, nil
		}
		return refuse("belongs to cluster %s", mine)
	}
	if m.n.raft.HasState() {
		return refuse("already has raft state")
	}
	want := bootstrapCommitment{ClusterID: q.ClusterId, Initiator: peer.NodeID, Version: commonPeerVersion(q.Members)}
	inSet := false
	for _, p := range q.Members {
		want.Members = append(want.Members, p.NodeId)
		inSet = inSet || p.NodeId == m.n.ident.ID
	}
	switch expect := m.n.cfg.BootstrapExpect; {
	case q.ClusterId == "" || !inSet || want.Members[0] != peer.NodeID || !slices.IsSorted(want.Members):
		return nil, fsm.Errorf(fsm.CodeInvalidArgument, "invalid bootstrap set: it must be sorted, start with %s and include this node", peer.NodeID)
	case len(want.Members) != expect:
		return refuse("expects %d nodes, not %d", expect, len(want.Members))
	}
	if err := cmp.Or(m.commitments.release(peer.NodeID, q.Members[0].Abandoned), m.commitments.commit(want)); err != nil {
		return refuse("%v", err)
	}
	return &nodepb.PromiseReply{Given: true}, nil
}
