package discovery

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/base/protocol"
	"github.com/miwnode/miwnode/node/internal/cluster/gossip"
	"github.com/miwnode/miwnode/node/internal/cluster/voters"
	"github.com/miwnode/miwnode/node/internal/core"
	"github.com/miwnode/miwnode/node/nodepb"
	"github.com/miwnode/miwnode/transport"
)

// Members is the part of a node that this package owns.
type Members struct {
	*core.Core
	Up Callbacks

	Absences   voters.Absences
	Admitter   atomic.Value // ID of the leader that admitted the node during this start
	SawCluster atomic.Bool  // a peer has reported that it belongs to a cluster
	Resolver   Resolver
	Seen       Peers
	JoinDone   chan struct{} // closed once the node belongs to a cluster, or never will
	Changes    syncutil.Broadcast
	Gossip     atomic.Pointer[gossip.Gossip] // nil until the node belongs to a cluster
}

// Callbacks are the calls into components above this one.
type Callbacks struct {
	DescribeSelf func() *nodepb.Peer
}

const (
	DiscoverWait = 200 * time.Millisecond
)

var ErrNotListed = errors.New("the join addresses do not include this node")

// Stalled reports whether a call has timed out although a process listens at addr, such as one that
// is stopped or overloaded.
func (m *Members) Stalled(ctx context.Context, addr string, callErr error) bool {
	if !errors.Is(callErr, context.DeadlineExceeded) && !errors.Is(callErr, transport.ErrPeerSilent) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, m.Cfg.Timing.RaftTimeout)
	defer cancel()
	conn, err := m.Cfg.Network.DialContext(ctx, addr)
	if err == nil {
		_ = conn.Close() // nothing was sent
	}
	return err == nil
}

// QueryMember returns a member's description of itself, or nil if it does not respond in time.
func (n *Members) QueryMember(ctx context.Context, id string, timeout time.Duration) *nodepb.Peer {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var reply nodepb.DiscoverReply
	if n.Call(ctx, id, protocol.MethodDiscover, &nodepb.DiscoverRequest{Self: n.Up.DescribeSelf()}, &reply) != nil {
		return nil
	}
	return reply.Self
}

// ResolveJoin resolves the join names. A member does not wait for slow DNS, because it has stored
// addresses to go on with.
func (m *Members) ResolveJoin(ctx context.Context) Answer {
	return m.Resolver.Resolve(ctx, m.Ident.ClusterID() == "")
}

// Changed returns a channel that is closed at the next change of the members or their
// metadata.
func (m *Members) Changed() <-chan struct{} { return m.Changes.Wait() }

// Joined reports whether the node has joined during this start.
func (m *Members) Joined() bool { return m.Admitter.Load() != nil }

// Peers returns what gossip knows of the other members, by ID. It is the zero value for a member
// that gossip has not heard of.
func (m *Members) Peers() map[string]gossip.Member {
	gossiped, peers := m.Gossiped(), make(map[string]gossip.Member)
	for _, s := range m.Raft.Servers() {
		if id := string(s.ID); id != m.Ident.ID {
			peers[id] = gossiped[id]
		}
	}
	return peers
}

// Gossiped returns the members that gossip knows, or nil before gossip starts.
func (m *Members) Gossiped() map[string]gossip.Member {
	if g := m.StartedGossip(); g != nil {
		return g.Members()
	}
	return nil
}

// Statuses returns what the members have reported, or nil before gossip starts.
func (m *Members) Statuses() map[string]gossip.Status {
	if g := m.StartedGossip(); g != nil {
		return g.Statuses()
	}
	return nil
}

// StartedGossip returns nil before gossip starts.
func (m *Members) StartedGossip() *gossip.Gossip {
	return m.Gossip.Load()
}
