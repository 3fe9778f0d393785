package join

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/base/protocol"
	"github.com/miwnode/miwnode/node/internal/cluster/bootstrap"
	"github.com/miwnode/miwnode/node/internal/cluster/discovery"
	"github.com/miwnode/miwnode/node/internal/recovery/autorecover"
	"github.com/miwnode/miwnode/node/nodepb"
	"github.com/miwnode/miwnode/transport"
)

// bootstrap makes one attempt to create a cluster, which either succeeds or is abandoned for
// good. The node commits first and looks for competitors afterwards. So of two initiators that can
// reach each other, at least one sees the other's commitment, even if their sets are disjoint.
// jepsen/model/bootstrap.pml is a model of this.
//
// blocked is the reason why the attempt failed. err is an error of the node's storage.
func (m *Joiner) bootstrap(ctx context.Context, set []*nodepb.Peer) (blocked, err error) {
	want := bootstrap.Commitment{ClusterID: uuid.NewString(), Initiator: m.Ident.ID, Version: bootstrap.CommonVersion(set)}
	for _, p := range set {
		want.Members = append(want.Members, p.NodeId)
	}
	if err := m.Generation.Commitments.Commit(want); err != nil {
		return err, nil // another initiator was first
	}
	if err := m.Autorecover.InheritFromSet(set); err != nil {
		return nil, err
	}
	blocked = m.collectCommitments(m.staying, want, set)
	if blocked == nil && !m.Cfg.Hooks.Defects.NoBootstrapCheck {
		blocked = m.checkNoCluster(m.staying)
	}
	if blocked != nil {
		err = m.Generation.Commitments.Abandon(want.ClusterID)
	} else if err = m.writeFirstConfiguration(ctx, want.Members); err == nil {
		m.Log.Info("cluster bootstrapped", "cluster", want.ClusterID, "members", want.Members)
		err = m.adopt(want.ClusterID)
	}
	if err != nil {
		return nil, err
	}
	// The members adopt the cluster before the first election, or are released.
	syncutil.Each(set[1:], func(p *nodepb.Peer) error { _, err := m.DiscoverAddr(ctx, p.Addr); return err })
	m.Raft.Campaign(ctx, m.Raft.Term())
	return blocked, nil
}

// collectCommitments requests a commitment from every other member of the set.
func (m *Joiner) collectCommitments(ctx context.Context, want bootstrap.Commitment, set []*nodepb.Peer) error {
	ctx, cancel := context.WithTimeout(ctx, m.Latency.Stretch(discovery.Timeout))
	defer cancel()
	return cmp.Or(syncutil.Each(set[1:], func(p *nodepb.Peer) error {
		reply := &nodepb.PromiseReply{}
		err := m.CallAddr(ctx, p.Addr, p.NodeId, protocol.MethodCommitment, &nodepb.PromiseRequest{ClusterId: want.ClusterID, Members: set}, reply)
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
// for those only for a limited time.
func (m *Joiner) checkNoCluster(ctx context.Context) error {
	for {
		waited := time.Since(m.joinBegan) >= bootstrap.MissingHostWait
		p := m.pollAll(ctx)
		if err := cmp.Or(bootstrap.CheckPoll(m.BootstrapFacts(), p, time.Since(m.joinBegan)), context.Cause(ctx)); err != nil || p.Down == nil || waited {
			return err
		}
		m.setBlocked(fmt.Errorf("it waits up to %v for every join address to respond before it bootstraps: %w", bootstrap.MissingHostWait, p.Down))
		if err := syncutil.Sleep(ctx, discovery.DiscoverWait); err != nil {
			return err
		}
	}
}

// checkLoneWait delays a node with Config.AutoRecover that would bootstrap alone. Its first answers
// may omit a survivor, or a predecessor that is still draining.
func (m *Joiner) checkLoneWait(ctx context.Context) error {
	if m.Cfg.AutoRecover == 0 || m.Cfg.BootstrapExpect != 1 {
		return nil
	}
	l := m.Autorecover.Resolve(ctx, 0)
	why := l.Err
	if why == nil && !l.Listed {
		why = discovery.ErrNotListed
	}
	left := autorecover.MinWait - m.loneWait.Observe(why == nil, fmt.Sprint(l.Addrs), time.Now())
	if left <= 0 {
		return nil
	}
	return fmt.Errorf("with --auto-recover, it bootstraps alone once the join names have listed it, without a change, for %v: %w",
		autorecover.MinWait, cmp.Or(why, fmt.Errorf("%v are left", left.Round(time.Second))))
}

// releaseIfOrphaned drops the commitment of an ephemeral node to an initiator that is gone with
// its data directory, and can never release it. That takes the same evidence as a bootstrap.
func (m *Joiner) releaseIfOrphaned(ctx context.Context, current bootstrap.Commitment) error {
	p := m.pollAll(ctx)
	if !p.Complete() || slices.ContainsFunc(p.Peers, current.Pending) {
		return nil
	}
	return m.Generation.Commitments.Release(current.Initiator, []string{current.ClusterID})
}

// writeFirstConfiguration writes raft's initial configuration.
func (m *Joiner) writeFirstConfiguration(ctx context.Context, members []string) error {
	run := m.Raft.Instance.Load()
	if run == nil {
		return errors.New("raft is not running")
	}
	var cfg raft.Configuration
	for i, id := range members {
		s := raft.Server{ID: raft.ServerID(id), Address: raft.ServerAddress(id)}
		if i >= m.Cfg.Voters {
			s.Suffrage = raft.Nonvoter
		}
		cfg.Servers = append(cfg.Servers, s)
	}
	if err := m.Raft.UndoPartialBootstrap(); err != nil {
		return err
	}
	return run.Wait(ctx, run.Raft.BootstrapCluster(cfg))
}

// HandleCommitment serves an initiator's request for a commitment.
func (m *Joiner) HandleCommitment(_ context.Context, peer transport.Identity, q *nodepb.PromiseRequest) (*nodepb.PromiseReply, error) {
	refuse := func(format string, args ...any) (*nodepb.PromiseReply, error) {
		return &nodepb.PromiseReply{Reason: fmt.Sprintf(format, args...)}, nil
	}
	if mine := m.Ident.ClusterID(); mine != "" {
		if mine == q.ClusterId {
			return &nodepb.PromiseReply{Given: true}, nil
		}
		return refuse("belongs to cluster %s", mine)
	}
	if m.Raft.HasState() || m.Autorecover.HasReserve() {
		return refuse("already has raft state")
	}
	want := bootstrap.Commitment{ClusterID: q.ClusterId, Initiator: peer.NodeID, Version: bootstrap.CommonVersion(q.Members)}
	inSet := false
	for _, p := range q.Members {
		want.Members = append(want.Members, p.NodeId)
		inSet = inSet || p.NodeId == m.Ident.ID
	}
	switch expect := m.Cfg.BootstrapExpect; {
	case q.ClusterId == "" || !inSet || want.Members[0] != peer.NodeID || !slices.IsSorted(want.Members):
		return nil, fsm.Errorf(fsm.CodeInvalidArgument, "invalid bootstrap set: it must be sorted, start with %s and include this node", peer.NodeID)
	case len(want.Members) != expect:
		return refuse("expects %d nodes, not %d", expect, len(want.Members))
	}
	if err := cmp.Or(m.Generation.Commitments.Release(peer.NodeID, q.Members[0].Abandoned), m.Generation.Commitments.Commit(want)); err != nil {
		return refuse("%v", err)
	}
	return &nodepb.PromiseReply{Given: true}, m.Autorecover.InheritFromSet(q.Members)
}
