package node

import (
	"context"
	"errors"
	"net"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/stateversion"
	"github.com/miwnode/miwnode/internal/platform/loopback"
	"github.com/miwnode/miwnode/node/internal/protocol"
	"github.com/miwnode/miwnode/node/internal/voters"
	"github.com/miwnode/miwnode/node/nodepb"
	"github.com/miwnode/miwnode/transport"
)

// handleJoin adds a node as a learner, or forwards the request to the leader.
func (m *membership) handleJoin(ctx context.Context, peer transport.Identity, q *nodepb.JoinRequest) (*nodepb.JoinReply, error) {
	mine := m.n.ident.ClusterID()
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
	if err := m.n.checkPeerID(ctx, transport.Identity{ClusterID: mine, NodeID: q.NodeId, Boot: q.Boot, Addr: q.Addr}); err != nil {
		if e, ok := errors.AsType[*transport.RefusedError](err); ok && e.Refusal == transport.RefusedDuplicateID {
			if m.logLimiter.Allow("duplicate/" + q.NodeId) {
				m.n.log.Warn("join refused: duplicate node ID", "member", q.NodeId, "member_addr", e.Known.Addr, "refused_addr", q.Addr)
			}
			err = fsm.Errorf(fsm.CodeAlreadyExists, "%s", e.Reason)
		}
		return nil, err
	}
	if _, ok := m.n.raft.Serving(); ok {
		return m.admit(ctx, q)
	}
	leader := m.n.raft.Leader()
	if leader == "" || leader == m.n.ident.ID || q.Forwarded {
		return nil, fsm.Errorf(fsm.CodeNoQuorum, "no leader is known")
	}
	q.Forwarded = true
	var reply nodepb.JoinReply
	if err := m.n.call(ctx, leader, protocol.MethodJoin, q, &reply); err != nil {
		return nil, err
	}
	return &reply, nil
}

// admit handles a join request on the leader.
func (m *membership) admit(ctx context.Context, q *nodepb.JoinRequest) (*nodepb.JoinReply, error) {
	if host, _, err := net.SplitHostPort(q.Addr); err != nil || loopback.IsHost(host) && !loopback.IsHost(hostOf(m.n.advertised())) {
		return nil, fsm.Errorf(fsm.CodeInvalidArgument, "node %s advertises %q, which other machines cannot reach: set its advertised address", q.NodeId, q.Addr)
	}
	if q.Fresh && protocol.IsMember(m.n.raft.Servers(), q.NodeId) {
		if err := m.confirmNotMember(ctx, q); err != nil {
			return nil, err
		}
	}
	if err := m.changeLock.Acquire(ctx, 1); err != nil {
		return nil, fsm.Errorf(fsm.CodeNotReady, "another membership change is in progress: %v", err)
	}
	defer m.changeLock.Release(1)
	term, leads := m.n.raft.Serving()
	if r := m.reconciler.Load(); !leads || r != nil && r.record(m.n.ident.ID).exited {
		// A leader that is about to exit admits no node: if it is the last voter, the new node
		// would belong to a cluster that can never elect another leader.
		return nil, fsm.Errorf(fsm.CodeNoQuorum, "node %s is no longer the leader", m.n.ident.ID)
	}
	need := m.n.View().Cluster().Version
	if need < stateversion.Directory {
		q.Directory = ""
	}
	if q.MaxVersion < need {
		return nil, fsm.Errorf(fsm.CodeWrongState, "the cluster is at state version %d, but node %s supports only up to %d: run a newer version", need, q.NodeId, q.MaxVersion)
	}
	var replaced []string
	if q.Fresh {
		replaced = m.n.book.OthersAt(q.Addr, q.NodeId)
	}
	m.n.book.Learn(q.NodeId, q.Addr, q.Boot)
	record := func(c voters.Change) error { return m.n.recordChange(ctx, c) }
	for _, id := range replaced {
		if err := m.n.raft.Replace(ctx, id, q.NodeId, record); err != nil {
			return nil, err
		}
	}
	if err := m.n.raft.AddLearner(ctx, q.NodeId, q.Directory, q.Fresh, record); err != nil {
		return nil, err
	}
	if q.MaxVersion < stateversion.Provisional {
		m.n.generation.Confirm(m.n.ident.ClusterID())
	}
	m.changes.Send()
	addrs := make(map[string]string)
	for _, s := range m.n.raft.Servers() {
		if entry, ok := m.n.book.Lookup(string(s.ID)); ok {
			addrs[string(s.ID)] = entry.Addr
		}
	}
	return &nodepb.JoinReply{
		ClusterId: m.n.ident.ClusterID(), LeaderId: m.n.ident.ID, Index: m.n.raft.Confirmed.Load(), Term: term, Addrs: addrs,
		Generation: m.n.describeGeneration(), SomeAutoRecover: m.n.recovery.recoverable(), AllAutoRecover: m.n.recovery.coverage().Full(),
	}, nil
}

// confirmNotMember checks that a node that is about to replace a member with its ID still
// belongs to no cluster. A request delayed by a partition may arrive after a later one has been served.
func (m *membership) confirmNotMember(ctx context.Context, q *nodepb.JoinRequest) error {
	var reply nodepb.DiscoverReply
	if err := m.n.callAddr(ctx, q.Addr, q.NodeId, protocol.MethodDiscover, &nodepb.DiscoverRequest{Self: m.self()}, &reply); err != nil {
		return fsm.Errorf(fsm.CodeNotReady, "the leader cannot reach node %s at %s: %v", q.NodeId, q.Addr, err)
	}
	if reply.Self.GetClusterId() != "" {
		return fsm.Errorf(fsm.CodeWrongState, "node %s at %s is already a member", q.NodeId, q.Addr)
	}
	return nil
}

func hostOf(addr string) string {
	host, _, _ := net.SplitHostPort(addr)
	return host
}
