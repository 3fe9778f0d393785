package discovery

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/node/internal/cluster/gossip"
	"github.com/miwnode/miwnode/node/internal/cluster/voters"
	"github.com/miwnode/miwnode/node/internal/core"
	"github.com/miwnode/miwnode/transport"
)

// Members is a node's view of the other nodes. It is safe for concurrent use.
type Members struct {
	*core.Core
	callbacks Callbacks

	resolver   Resolver
	seen       Peers
	sawCluster atomic.Bool
	admitter   atomic.Value // a string
	joinDone   chan struct{}
	gossip     atomic.Pointer[gossip.Gossip]
	absences   voters.Absences
	changes    syncutil.Broadcast
}

// Callbacks are the calls from Members to later components.
type Callbacks struct {
	// DescribeSelf returns the description of this node for a discovery request.
	DescribeSelf func() *nodepb.Peer
}

// New returns a view that knows no other node yet.
func New(c *core.Core, callbacks Callbacks) *Members {
	return &Members{Core: c, callbacks: callbacks, resolver: Resolver{Network: c.Cfg.Network, Names: c.Cfg.Join}, joinDone: make(chan struct{})}
}

// ResolveJoin resolves the join names. A member does not wait for slow DNS, because it has stored
// addresses to go on with.
func (m *Members) ResolveJoin(ctx context.Context) Answer {
	return m.resolver.Resolve(ctx, m.Ident.ClusterID() == "")
}

// Resolver returns the resolver of the join names.
func (m *Members) Resolver() *Resolver { return &m.resolver }

// Seen returns the peers that have recently described themselves.
func (m *Members) Seen() *Peers { return &m.seen }

// NoteCluster records that a peer belongs to a cluster.
func (m *Members) NoteCluster() { m.sawCluster.Store(true) }

// SawCluster reports whether any peer that was seen during this start belonged to a cluster.
func (m *Members) SawCluster() bool { return m.sawCluster.Load() }

// NoteAdmission records that a leader has admitted this node.
func (m *Members) NoteAdmission(leader string) { m.admitter.Store(leader) }

// Admitter returns the ID of the leader that admitted the node during this start, or "".
func (m *Members) Admitter() string {
	id, _ := m.admitter.Load().(string)
	return id
}

// Joined reports whether the node has joined during this start.
func (m *Members) Joined() bool { return m.admitter.Load() != nil }

// EndJoin closes JoinDone. It must be called only once.
func (m *Members) EndJoin() { close(m.joinDone) }

// JoinDone returns a channel that is closed once the node belongs to a cluster, or never will.
func (m *Members) JoinDone() <-chan struct{} { return m.joinDone }

// SetGossip makes g the source of the members' states.
func (m *Members) SetGossip(g *gossip.Gossip) {
	m.gossip.Store(g)
	m.NotifyChanged()
}

// Gossip returns nil until the node belongs to a cluster and has started gossip.
func (m *Members) Gossip() *gossip.Gossip { return m.gossip.Load() }

// Gossiped returns the members that gossip knows, or nil before gossip starts.
func (m *Members) Gossiped() map[string]gossip.Member {
	if g := m.Gossip(); g != nil {
		return g.Members()
	}
	return nil
}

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

// Statuses returns what the members have reported, or nil before gossip starts.
func (m *Members) Statuses() map[string]gossip.Status {
	if g := m.Gossip(); g != nil {
		return g.Statuses()
	}
	return nil
}

// Absences returns the record of how long members have been absent.
func (m *Members) Absences() *voters.Absences { return &m.absences }

// Changed returns a channel that is closed at the next change of the members or their
// metadata.
func (m *Members) Changed() <-chan struct{} { return m.changes.Wait() }

// NotifyChanged wakes the goroutines that wait on Changed.
func (m *Members) NotifyChanged() { m.changes.Send() }

// QueryMember returns a member's description of itself, or nil if it does not respond in time.
func (m *Members) QueryMember(ctx context.Context, id string, timeout time.Duration) *nodepb.Peer {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var reply nodepb.DiscoverReply
	if m.Call(ctx, id, protocol.MethodDiscover, &nodepb.DiscoverRequest{Self: m.callbacks.DescribeSelf()}, &reply) != nil {
		return nil
	}
	return reply.Self
}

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
