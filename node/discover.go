package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/syncutil"
	"github.com/miwnode/miwnode/node/internal/consensus"
	"github.com/miwnode/miwnode/node/nodepb"
	"github.com/miwnode/miwnode/transport"
)

// self returns this node's description for discovery.
func (m *membership) self() *nodepb.Peer {
	id, current := m.n.identity(), m.commitments.get()
	return &nodepb.Peer{
		NodeId: id.NodeID, Addr: id.Addr, ClusterId: id.ClusterID,
		Expect: uint32(m.n.cfg.BootstrapExpect), PromisedTo: current.ClusterID, Abandoned: current.Abandoned, MaxVersion: m.n.version(),
		Leaving: syncutil.IsClosed(m.n.Closing()),
	}
}

// recent returns the peers seen within peerMemory, sorted by ID.
func (m *membership) recent() []*nodepb.Peer {
	m.mu.Lock()
	defer m.mu.Unlock()
	var list []*nodepb.Peer
	for id, s := range m.seen {
		if time.Since(s.at) > peerMemory {
			delete(m.seen, id)
			continue
		}
		list = append(list, s.peer)
	}
	slices.SortFunc(list, func(a, b *nodepb.Peer) int {
		if a.NodeId < b.NodeId {
			return -1
		}
		return 1
	})
	return list
}

// observePeer records a peer's description of itself.
func (m *membership) observePeer(p *nodepb.Peer, boot uint64) {
	if p == nil || p.NodeId == "" || p.NodeId == m.n.ident.ID {
		return
	}
	// A member accepts the address of a non-member only once that node has joined.
	if mine := m.n.ident.ClusterID(); mine == "" || p.ClusterId == mine {
		m.n.book.Learn(p.NodeId, p.Addr, boot)
	}
	if p.ClusterId != "" {
		m.sawCluster.Store(true)
	}
	m.mu.Lock()
	before := m.seen[p.NodeId]
	m.seen[p.NodeId] = &seenPeer{peer: p, at: time.Now()}
	m.mu.Unlock()
	if before == nil || before.peer.ClusterId != p.ClusterId || before.peer.PromisedTo != p.PromisedTo {
		select {
		case m.wake <- struct{}{}:
		default:
		}
	}
	if err := m.commitments.release(p.NodeId, p.Abandoned); err != nil {
		m.n.log.Warn("cannot release the bootstrap commitment", "err", err)
	}
	m.adoptIfCommitted(p.ClusterId)
}

// observeHandshake is observePeer for a peer of which only the handshake is known.
func (m *membership) observeHandshake(peer transport.Identity) {
	if current := m.commitments.get(); current.ClusterID != "" && current.ClusterID == peer.ClusterID {
		select {
		case m.wake <- struct{}{}: // the cluster that this node committed to exists: discover again
		default:
		}
	}
}

// discover queries all candidate addresses concurrently.
func (m *membership) discover(ctx context.Context) {
	addrs := m.candidates(ctx)
	results := make(chan error, len(addrs))
	for _, addr := range addrs {
		m.discovering.Go(func() { results <- m.discoverAddr(ctx, addr) })
	}
	// A slow peer must not delay the round.
	timer := time.NewTimer(discoverWait)
	defer timer.Stop()
	for range addrs {
		select {
		case err := <-results:
			m.noteErr(err)
		case <-timer.C:
			m.noteErr(errors.New("some peers did not respond promptly"))
			return
		}
	}
}

func (m *membership) noteErr(err error) {
	if err != nil {
		m.mu.Lock()
		m.lastErr = err
		m.mu.Unlock()
	}
}

// discoverAddr exchanges peer descriptions with the node at addr.
func (m *membership) discoverAddr(ctx context.Context, addr string) error {
	ctx, cancel := context.WithTimeout(ctx, discoverTimeout)
	defer cancel()
	var reply nodepb.DiscoverReply
	if err := m.n.callAddr(ctx, addr, "", consensus.MethodDiscover, &nodepb.DiscoverRequest{Self: m.self(), Known: m.recent()}, &reply); err != nil {
		return fmt.Errorf("%s: %w", addr, err)
	}
	m.observePeer(reply.Self, 0)
	if !syncutil.IsClosed(m.n.Ready()) {
		m.absences.Merge(reply.AbsentMs, time.Now())
	}
	for _, p := range reply.Known {
		m.n.book.Learn(p.NodeId, p.Addr, 0)
	}
	return nil
}

// candidates returns the join addresses and the last known addresses of peers. In a large
// cluster those are the voters and a random few: without a leader, every node repeats this.
func (m *membership) candidates(ctx context.Context) []string {
	addrs, _, err := m.resolveJoin(ctx)
	if m.noteErr(err); err != nil {
		m.logLimited("lookup", "join name does not resolve", "err", err)
	}
	known := m.n.book.Addrs(m.n.ident.ID)
	if m.n.ident.ClusterID() != "" || m.sawCluster.Load() { // a bootstrap needs to see all peers
		known = sample(known, maxDiscoverPeers)
		for _, id := range m.n.raft.Voters() {
			if addr, err := m.n.book.Resolve(id); err == nil {
				known = append(known, addr)
			}
		}
	}
	return m.withoutSelf(append(addrs, known...))
}

// sample returns up to n random elements of addrs, which it reorders.
func sample(addrs []string, n int) []string {
	if len(addrs) <= n {
		return addrs
	}
	rand.Shuffle(len(addrs), func(i, j int) { addrs[i], addrs[j] = addrs[j], addrs[i] })
	return addrs[:n]
}

// resolveJoin resolves the join names. It returns the addresses that it found even with an
// error. widest is the largest number of IPv4 or IPv6 addresses that one name has.
func (m *membership) resolveJoin(ctx context.Context) (addrs []string, widest int, err error) {
	ctx, cancel := context.WithTimeout(ctx, discoverTimeout)
	defer cancel()
	for _, name := range m.n.cfg.Join {
		found, lookupErr := m.n.cfg.Network.Lookup(ctx, name)
		addrs, err = append(addrs, found...), cmp.Or(err, lookupErr)
		ipv4 := slices.DeleteFunc(slices.Clone(found), func(a string) bool { return strings.HasPrefix(a, "[") })
		widest = max(widest, len(ipv4), len(found)-len(ipv4))
	}
	return m.withoutSelf(addrs), widest, err
}

// withoutSelf sorts addresses and removes duplicates and the node's own.
func (m *membership) withoutSelf(addrs []string) []string {
	slices.Sort(addrs)
	return slices.DeleteFunc(slices.Compact(addrs), func(a string) bool { return a == m.n.Addr() || a == m.n.advertised() })
}

// announce notifies the bootstrap set that the cluster exists, so that its members adopt it
// before the first election.
func (m *membership) announce(ctx context.Context, set []*nodepb.Peer) {
	var wg sync.WaitGroup
	for _, p := range set {
		if p.NodeId != m.n.ident.ID {
			wg.Go(func() { _ = m.discoverAddr(ctx, p.Addr) })
		}
	}
	wg.Wait()
}

// handleDiscover serves any caller, whether or not it belongs to a cluster.
func (m *membership) handleDiscover(_ context.Context, peer transport.Identity, q *nodepb.DiscoverRequest) (*nodepb.DiscoverReply, error) {
	if q.Self.GetNodeId() != peer.NodeID {
		return nil, fsm.Errorf(fsm.CodeInvalidArgument, "node %s sent a discovery request as node %s", peer.NodeID, q.Self.GetNodeId())
	}
	m.observePeer(q.Self, peer.Boot)
	for _, p := range q.Known {
		m.n.book.Learn(p.NodeId, p.Addr, 0)
	}
	return &nodepb.DiscoverReply{Self: m.self(), Known: m.recent(), AbsentMs: m.absences.Report(time.Now())}, nil
}
