package node

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/hook/testhook"
	"github.com/miwnode/miwnode/node/internal/discovery"
	"github.com/miwnode/miwnode/node/internal/protocol"
	"github.com/miwnode/miwnode/node/nodepb"
	"github.com/miwnode/miwnode/transport"
)

// self returns this node's description for discovery.
func (m *membership) self() *nodepb.Peer {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.described++
	id, current := m.n.identity(), m.commitments.Get()
	return &nodepb.Peer{
		NodeId: id.NodeID, Addr: id.Addr, ClusterId: id.ClusterID, Boot: id.Boot, Sequence: m.described,
		Provisional: id.Provisional, HasLeader: m.n.raft.Leader() != "" && !m.n.recovery.returning(), HasReserve: m.n.recovery.hasReserve(),
		Expect: uint32(m.n.cfg.BootstrapExpect), PromisedTo: current.ClusterID, Abandoned: current.Abandoned, MaxVersion: m.n.version(),
		Leaving:  syncutil.IsClosed(m.n.Closing()) || m.n.hasLeft(),
		NonVoter: m.n.raft.Instance.Load() != nil && !protocol.IsVoter(m.n.raft.Servers(), id.NodeID),

		OnceKeys: m.n.life.AwaitedOnces(), MemberDelays: m.n.memberDelays(), AutoRecover: m.n.cfg.AutoRecover > 0,
		UpgradeElapsedMs: m.n.upgradeTimer.Elapsed().Milliseconds(), ServedMs: m.n.served.counted().Milliseconds(),
	}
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
	if m.seen.Observe(p) {
		syncutil.Notify(m.wake)
	}
	if err := m.commitments.Release(p.NodeId, p.Abandoned); err != nil {
		m.n.log.Warn("cannot release the bootstrap commitment: check the data directory", "founder", p.NodeId, "err", err)
	}
	m.n.recovery.observePeer(p)
	m.n.mergeUpgradeTimer(p)
	m.n.rememberDelays(p.MemberDelays)
	m.adoptIfCommitted(p.ClusterId)
	m.n.served.merge(p)
}

// observeHandshake is observePeer for a peer of which only the handshake is known.
func (m *membership) observeHandshake(peer transport.Identity) {
	if current := m.commitments.Get(); current.ClusterID != "" && current.ClusterID == peer.ClusterID {
		syncutil.Notify(m.wake) // the cluster that this node committed to exists: discover again
	}
}

// discover queries all candidate addresses concurrently.
func (m *membership) discover(ctx context.Context) {
	addrs := m.candidates(ctx)
	type result struct {
		addr string
		err  error
	}
	results := make(chan result, len(addrs))
	for _, addr := range addrs {
		m.discovering.Go(func() {
			_, err := m.discoverAddr(ctx, addr)
			results <- result{addr, err}
		})
	}
	// A slow peer must not delay the round.
	timer := time.NewTimer(discoverWait)
	defer timer.Stop()
	for len(addrs) > 0 {
		select {
		case r := <-results:
			m.noteErr(r.err)
			addrs = slices.DeleteFunc(addrs, func(addr string) bool { return addr == r.addr })
		case <-timer.C:
			m.noteErr(fmt.Errorf("%s: no response within %v", addrs[0], discoverWait))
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
func (m *membership) discoverAddr(ctx context.Context, addr string) (*nodepb.DiscoverReply, error) {
	ctx, cancel := context.WithTimeout(ctx, m.n.latency.Stretch(discovery.Timeout))
	defer cancel()
	q, reply := &nodepb.DiscoverRequest{Self: m.self(), Known: m.seen.Recent(), ReplicaAddrs: m.replicaAddrs()}, &nodepb.DiscoverReply{}
	if err := m.n.callAddr(ctx, addr, "", protocol.MethodDiscover, q, reply); err != nil {
		refused, ok := errors.AsType[*transport.RefusedError](err)
		foreign := ok && refused.Refusal == transport.RefusedOtherCluster
		if !foreign && reachedNode(err) && m.n.ident.ClusterID() == "" && slices.Contains(m.resolver.Last().Addrs, addr) {
			// A member that serves no calls yet still names its cluster in a handshake.
			if peer, _ := m.n.identify(ctx, m.n.trans.Load(), addr); peer.ClusterID != "" {
				m.sawCluster.Store(true)
			}
		}
		return nil, fmt.Errorf("%s: %w", addr, err)
	}
	if m.isStranger(reply.Self, reply.ReplicaAddrs, addr) {
		return nil, fmt.Errorf("%s: %w", addr, errStranger)
	}
	m.observePeer(reply.Self, 0)
	if !syncutil.IsClosed(m.n.life.CaughtUp()) {
		m.absences.Merge(reply.AbsentMs, time.Now())
	}
	for _, p := range reply.Known {
		m.n.book.Learn(p.NodeId, p.Addr, 0)
	}
	return reply, nil
}

// reachedNode reports whether the error of a call shows that a node runs at the address, such as
// one that is starting, is overloaded or has other credentials.
func reachedNode(err error) bool {
	if refused, ok := errors.AsType[*transport.RefusedError](err); ok {
		return refused.ByPeer || refused.Refusal != transport.RefusedBadHandshake
	}
	_, rejected := errors.AsType[*transport.RPCError](err)
	return rejected || errors.Is(err, transport.ErrConnLost)
}

// pollAll queries the join addresses and all other known peers, and waits for every response.
func (m *membership) pollAll(ctx context.Context) discovery.Poll {
	answer := m.resolveJoin(ctx)
	m.n.checkAddress() // as in candidates
	responses := syncutil.Each(m.withoutSelf(slices.Concat(answer.Addrs, m.n.book.Addrs(m.n.ident.ID))), func(addr string) discovery.Response {
		reply, err := m.discoverAddr(ctx, addr)
		return discovery.Response{Addr: addr, Reply: reply, Err: err, Stalled: m.stalled(ctx, addr, err), Refused: errors.Is(err, errStranger) || reachedNode(err)}
	})
	return m.seen.Poll(answer, responses, m.n.ident.ID, m.n.Addr(), m.n.advertised())
}

// stalled reports whether a call has timed out although a process listens at addr, such as one that
// is stopped or overloaded.
func (m *membership) stalled(ctx context.Context, addr string, callErr error) bool {
	if !errors.Is(callErr, context.DeadlineExceeded) && !errors.Is(callErr, transport.ErrPeerSilent) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, m.n.cfg.Timing.RaftTimeout)
	defer cancel()
	conn, err := m.n.cfg.Network.DialContext(ctx, addr)
	if err == nil {
		_ = conn.Close() // nothing was sent
	}
	return err == nil
}

// candidates returns the join addresses and the last known addresses of peers. In a large
// cluster those are the voters and a random few: without a leader, every node repeats this.
func (m *membership) candidates(ctx context.Context) []string {
	answer := m.resolveJoin(ctx)
	if m.noteErr(answer.Err); answer.Err != nil && ctx.Err() == nil {
		m.logLimited("lookup", "join name does not resolve", "err", answer.Err)
	}
	m.n.checkAddress() // before the peers in the answer learn this node's address
	known := m.n.book.Addrs(m.n.ident.ID)
	if m.n.ident.ClusterID() != "" || m.sawCluster.Load() { // a bootstrap needs to see all peers
		known = sample(known, maxDiscoverPeers)
		for _, id := range m.n.raft.Voters() {
			if addr, err := m.n.book.Resolve(id); err == nil {
				known = append(known, addr)
			}
		}
	}
	return m.withoutSelf(append(known, answer.Addrs...))
}

// sample returns up to n random elements of addrs, which it reorders.
func sample(addrs []string, n int) []string {
	if len(addrs) <= n {
		return addrs
	}
	rand.Shuffle(len(addrs), func(i, j int) { addrs[i], addrs[j] = addrs[j], addrs[i] })
	return addrs[:n]
}

// withoutSelf sorts addresses and removes duplicates and the node's own.
func (m *membership) withoutSelf(addrs []string) []string {
	return slices.DeleteFunc(distinct(addrs), func(a string) bool { return a == m.n.Addr() || a == m.n.advertised() })
}

// handleDiscover serves any caller, whether or not it belongs to a cluster.
func (m *membership) handleDiscover(ctx context.Context, peer transport.Identity, q *nodepb.DiscoverRequest) (*nodepb.DiscoverReply, error) {
	if q.Self.GetNodeId() != peer.NodeID {
		return nil, fsm.Errorf(fsm.CodeInvalidArgument, "node %s sent a discovery request as node %s", peer.NodeID, q.Self.GetNodeId())
	}
	if hook := testhook.Of(m.n.cfg.hooks).Discover; hook != nil {
		if err := hook(); err != nil {
			return nil, err
		}
	}
	if !m.isStranger(q.Self, q.ReplicaAddrs, q.Self.Addr) {
		m.observePeer(q.Self, peer.Boot)
		for _, p := range q.Known {
			m.n.book.Learn(p.NodeId, p.Addr, 0)
		}
	}
	if len(m.n.raft.Servers()) <= 1 {
		m.n.checkAddress() // the caller may be the first peer that this node learns of
	}
	reply := &nodepb.DiscoverReply{Self: m.self(), Known: m.seen.Recent(), AbsentMs: m.absences.Report(time.Now())}
	if q.Self.ClusterId == "" && reply.Self.ClusterId != "" {
		if !slices.Contains(m.resolver.Last().Addrs, q.Self.Addr) { // the last answer may predate the caller
			ctx, cancel := context.WithTimeout(ctx, discoverWait)
			defer cancel()
			m.resolveJoin(ctx)
		}
		reply.ReplicaAddrs = m.replicaAddrs()
	}
	return reply, nil
}

// queryMember returns a member's description of itself, or nil if it does not respond in time.
func (n *Node) queryMember(ctx context.Context, id string, timeout time.Duration) *nodepb.Peer {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var reply nodepb.DiscoverReply
	if n.call(ctx, id, protocol.MethodDiscover, &nodepb.DiscoverRequest{Self: n.members.self()}, &reply) != nil {
		return nil
	}
	return reply.Self
}
