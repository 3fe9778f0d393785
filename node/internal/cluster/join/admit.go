package join

import (
	"context"
	"errors"
	"net"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/stateversion"
	"github.com/miwnode/miwnode/internal/platform/loopback"
	"github.com/miwnode/miwnode/node/internal/base/protocol"
	"github.com/miwnode/miwnode/node/internal/cluster/voters"
	"github.com/miwnode/miwnode/node/internal/core"
	"github.com/miwnode/miwnode/node/nodepb"
	"github.com/miwnode/miwnode/transport"
)

// HandleJoin adds a node as a learner, or forwards the request to the leader.
func (m *Joiner) HandleJoin(ctx context.Context, peer transport.Identity, q *nodepb.JoinRequest) (*nodepb.JoinReply, error) {
	mine := m.Ident.ClusterID()
	switch {
	case mine == "":
		return nil, fsm.Errorf(fsm.CodeNotReady, "the node that was asked does not belong to a cluster yet")
	case peer.ClusterID != "" && peer.ClusterID != mine: // the connection predates a recovery
		return nil, fsm.Errorf(fsm.CodeNotReady, "node %s belongs to another generation", peer.NodeID)
	case !q.Forwarded && q.NodeId != peer.NodeID:
		return nil, fsm.Errorf(fsm.CodePermissionDenied, "node %s sent a join request for node %s", peer.NodeID, q.NodeId)
	}
	if !q.Forwarded {
		q.Boot = peer.Boot
	}
	// A follower checks too: the leader may be an older release, or unable to reach the original.
	if err := m.checkPeerID(ctx, transport.Identity{ClusterID: mine, NodeID: q.NodeId, Boot: q.Boot, Addr: q.Addr}); err != nil {
		if e, ok := errors.AsType[*transport.RefusedError](err); ok && e.Refusal == transport.RefusedDuplicateID {
			if m.LogLimiter.Allow("duplicate/" + q.NodeId) {
				m.Log.Warn("join refused: duplicate node ID", "member", q.NodeId, "member_addr", e.Known.Addr, "refused_addr", q.Addr)
			}
			err = fsm.Errorf(fsm.CodeAlreadyExists, "%s", e.Reason)
		}
		return nil, err
	}
	if _, ok := m.Raft.Serving(); ok {
		return m.Admit(ctx, q)
	}
	leader := m.Raft.Leader()
	if leader == "" || leader == m.Ident.ID || q.Forwarded {
		return nil, fsm.Errorf(fsm.CodeNoQuorum, "no leader is known")
	}
	q.Forwarded = true
	var reply nodepb.JoinReply
	if err := m.Call(ctx, leader, protocol.MethodJoin, q, &reply); err != nil {
		return nil, err
	}
	return &reply, nil
}

// Admit handles a join request on the leader.
func (m *Joiner) Admit(ctx context.Context, q *nodepb.JoinRequest) (*nodepb.JoinReply, error) {
	if host, _, err := net.SplitHostPort(q.Addr); err != nil || loopback.IsHost(host) && !loopback.IsHost(core.HostOf(m.Advertised())) {
		return nil, fsm.Errorf(fsm.CodeInvalidArgument, "node %s advertises %q, which other machines cannot reach: set its advertised address", q.NodeId, q.Addr)
	}
	if q.Fresh && protocol.IsMember(m.Raft.Servers(), q.NodeId) {
		if err := m.confirmNotMember(ctx, q); err != nil {
			return nil, err
		}
	}
	if err := m.Reconcile.ChangeLock.Acquire(ctx, 1); err != nil {
		return nil, fsm.Errorf(fsm.CodeNotReady, "another membership change is in progress: %v", err)
	}
	defer m.Reconcile.ChangeLock.Release(1)
	term, leads := m.Raft.Serving()
	if !leads || m.Reconcile.Exiting() {
		// A leader that is about to exit admits no node: if it is the last voter, the new node
		// would belong to a cluster that can never elect another leader.
		return nil, fsm.Errorf(fsm.CodeNoQuorum, "node %s is no longer the leader", m.Ident.ID)
	}
	need := m.View().Cluster().Version
	if need < stateversion.Directory {
		q.Directory = ""
	}
	if q.MaxVersion < need {
		return nil, fsm.Errorf(fsm.CodeWrongState, "the cluster is at state version %d, but node %s supports only up to %d: run a newer version", need, q.NodeId, q.MaxVersion)
	}
	var replaced []string
	if q.Fresh {
		replaced = m.Book.OthersAt(q.Addr, q.NodeId)
	}
	m.Book.Learn(q.NodeId, q.Addr, q.Boot)
	record := func(c voters.Change) error { return m.Reconcile.RecordChange(ctx, c) }
	for _, id := range replaced {
		if err := m.Raft.Replace(ctx, id, q.NodeId, record); err != nil {
			return nil, err
		}
	}
	if err := m.Raft.AddLearner(ctx, q.NodeId, q.Directory, q.Fresh, record); err != nil {
		return nil, err
	}
	if q.MaxVersion < stateversion.Provisional {
		m.Current.Confirm(m.Ident.ClusterID())
	}
	m.Discovery.Changes.Send()
	addrs := make(map[string]string)
	for _, s := range m.Raft.Servers() {
		if entry, ok := m.Book.Lookup(string(s.ID)); ok {
			addrs[string(s.ID)] = entry.Addr
		}
	}
	return &nodepb.JoinReply{
		ClusterId: m.Ident.ClusterID(), LeaderId: m.Ident.ID, Index: m.Raft.Confirmed.Load(), Term: term, Addrs: addrs,
		Generation: m.Generation.DescribeGeneration(), SomeAutoRecover: m.Autorecover.Recoverable(), AllAutoRecover: m.Autorecover.Coverage().Full(),
	}, nil
}

// confirmNotMember checks that a node that is about to replace a member with its ID still
// belongs to no cluster. A request delayed by a partition may arrive after a later one has been served.
func (m *Joiner) confirmNotMember(ctx context.Context, q *nodepb.JoinRequest) error {
	var reply nodepb.DiscoverReply
	if err := m.CallAddr(ctx, q.Addr, q.NodeId, protocol.MethodDiscover, &nodepb.DiscoverRequest{Self: m.DescribeSelf()}, &reply); err != nil {
		return fsm.Errorf(fsm.CodeNotReady, "the leader cannot reach node %s at %s: %v", q.NodeId, q.Addr, err)
	}
	if reply.Self.GetClusterId() != "" {
		return fsm.Errorf(fsm.CodeWrongState, "node %s at %s is already a member", q.NodeId, q.Addr)
	}
	return nil
}
