package join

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
	"github.com/miwnode/miwnode/node/internal/base/protocol"
	"github.com/miwnode/miwnode/node/internal/cluster/discovery"
	"github.com/miwnode/miwnode/node/internal/core"
	"github.com/miwnode/miwnode/node/nodepb"
	"github.com/miwnode/miwnode/transport"
)

// DescribeSelf returns this node's description for discovery.
func (m *Joiner) DescribeSelf() *nodepb.Peer {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.described++
	id, current := m.Identity(), m.Generation.Commitments.Get()
	return &nodepb.Peer{
		NodeId: id.NodeID, Addr: id.Addr, ClusterId: id.ClusterID, Boot: id.Boot, Sequence: m.described,
		Provisional: id.Provisional, HasLeader: m.Raft.Leader() != "" && !m.Autorecover.Returning(), HasReserve: m.Autorecover.HasReserve(),
		Expect: uint32(m.Cfg.BootstrapExpect), PromisedTo: current.ClusterID, Abandoned: current.Abandoned, MaxVersion: m.Version(),
		Leaving:  syncutil.IsClosed(m.Closing()) || m.Generation.HasLeft(),
		NonVoter: m.Raft.Instance.Load() != nil && !protocol.IsVoter(m.Raft.Servers(), id.NodeID),

		OnceKeys: m.Life.AwaitedOnces(), MemberDelays: m.Health.MemberDelays(), AutoRecover: m.Cfg.AutoRecover > 0,
		UpgradeElapsedMs: m.Upgrade.UpgradeTimer.Elapsed().Milliseconds(), ServedMs: m.Rivals.Served.Counted().Milliseconds(),
	}
}

// observePeer records a peer's description of itself.
func (m *Joiner) observePeer(p *nodepb.Peer, boot uint64) {
	if p == nil || p.NodeId == "" || p.NodeId == m.Ident.ID {
		return
	}
	// A member accepts the address of a non-member only once that node has joined.
	if mine := m.Ident.ClusterID(); mine == "" || p.ClusterId == mine {
		m.Book.Learn(p.NodeId, p.Addr, boot)
	}
	if p.ClusterId != "" {
		m.Discovery.SawCluster.Store(true)
	}
	if m.Discovery.Seen.Observe(p) {
		syncutil.Notify(m.wake)
	}
	if err := m.Generation.Commitments.Release(p.NodeId, p.Abandoned); err != nil {
		m.Log.Warn("cannot release the bootstrap commitment: check the data directory", "founder", p.NodeId, "err", err)
	}
	m.Autorecover.ObservePeer(p)
	m.Upgrade.MergeUpgradeTimer(p)
	m.Health.RememberDelays(p.MemberDelays)
	m.adoptIfCommitted(p.ClusterId)
	m.Rivals.Served.Merge(p)
}

// observeHandshake is observePeer for a peer of which only the handshake is known.
func (m *Joiner) observeHandshake(peer transport.Identity) {
	if current := m.Generation.Commitments.Get(); current.ClusterID != "" && current.ClusterID == peer.ClusterID {
		syncutil.Notify(m.wake) // the cluster that this node committed to exists: discover again
	}
}

// discover queries all candidate addresses concurrently.
func (m *Joiner) discover(ctx context.Context) {
	addrs := m.candidates(ctx)
	type result struct {
		addr string
		err  error
	}
	results := make(chan result, len(addrs))
	for _, addr := range addrs {
		m.discovering.Go(func() {
			_, err := m.DiscoverAddr(ctx, addr)
			results <- result{addr, err}
		})
	}
	// A slow peer must not delay the round.
	timer := time.NewTimer(discovery.DiscoverWait)
	defer timer.Stop()
	for len(addrs) > 0 {
		select {
		case r := <-results:
			m.noteErr(r.err)
			addrs = slices.DeleteFunc(addrs, func(addr string) bool { return addr == r.addr })
		case <-timer.C:
			m.noteErr(fmt.Errorf("%s: no response within %v", addrs[0], discovery.DiscoverWait))
			return
		}
	}
}

func (m *Joiner) noteErr(err error) {
	if err != nil {
		m.mu.Lock()
		m.lastErr = err
		m.mu.Unlock()
	}
}

// DiscoverAddr exchanges peer descriptions with the node at addr.
func (m *Joiner) DiscoverAddr(ctx context.Context, addr string) (*nodepb.DiscoverReply, error) {
	ctx, cancel := context.WithTimeout(ctx, m.Latency.Stretch(discovery.Timeout))
	defer cancel()
	q, reply := &nodepb.DiscoverRequest{Self: m.DescribeSelf(), Known: m.Discovery.Seen.Recent(), ReplicaAddrs: m.replicaAddrs()}, &nodepb.DiscoverReply{}
	if err := m.CallAddr(ctx, addr, "", protocol.MethodDiscover, q, reply); err != nil {
		refused, ok := errors.AsType[*transport.RefusedError](err)
		foreign := ok && refused.Refusal == transport.RefusedOtherCluster
		if !foreign && reachedNode(err) && m.Ident.ClusterID() == "" && slices.Contains(m.Discovery.Resolver.Last().Addrs, addr) {
			// A member that serves no calls yet still names its cluster in a handshake.
			if peer, _ := m.Identify(ctx, m.Trans.Load(), addr); peer.ClusterID != "" {
				m.Discovery.SawCluster.Store(true)
			}
		}
		return nil, fmt.Errorf("%s: %w", addr, err)
	}
	if m.isStranger(reply.Self, reply.ReplicaAddrs, addr) {
		return nil, fmt.Errorf("%s: %w", addr, errStranger)
	}
	m.observePeer(reply.Self, 0)
	if !syncutil.IsClosed(m.Life.CaughtUp()) {
		m.Discovery.Absences.Merge(reply.AbsentMs, time.Now())
	}
	for _, p := range reply.Known {
		m.Book.Learn(p.NodeId, p.Addr, 0)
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
func (m *Joiner) pollAll(ctx context.Context) discovery.Poll {
	answer := m.Discovery.ResolveJoin(ctx)
	m.Advertise.CheckAddress() // as in candidates
	responses := syncutil.Each(m.withoutSelf(slices.Concat(answer.Addrs, m.Book.Addrs(m.Ident.ID))), func(addr string) discovery.Response {
		reply, err := m.DiscoverAddr(ctx, addr)
		return discovery.Response{Addr: addr, Reply: reply, Err: err, Stalled: m.Discovery.Stalled(ctx, addr, err), Refused: errors.Is(err, errStranger) || reachedNode(err)}
	})
	return m.Discovery.Seen.Poll(answer, responses, m.Ident.ID, m.Addr(), m.Advertised())
}

// candidates returns the join addresses and the last known addresses of peers. In a large
// cluster those are the voters and a random few: without a leader, every node repeats this.
func (m *Joiner) candidates(ctx context.Context) []string {
	answer := m.Discovery.ResolveJoin(ctx)
	if m.noteErr(answer.Err); answer.Err != nil && ctx.Err() == nil {
		m.LogLimited("lookup", "join name does not resolve", "err", answer.Err)
	}
	m.Advertise.CheckAddress() // before the peers in the answer learn this node's address
	known := m.Book.Addrs(m.Ident.ID)
	if m.Ident.ClusterID() != "" || m.Discovery.SawCluster.Load() { // a bootstrap needs to see all peers
		known = sample(known, maxDiscoverPeers)
		for _, id := range m.Raft.Voters() {
			if addr, err := m.Book.Resolve(id); err == nil {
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
func (m *Joiner) withoutSelf(addrs []string) []string {
	return slices.DeleteFunc(core.Distinct(addrs), func(a string) bool { return a == m.Addr() || a == m.Advertised() })
}

// HandleDiscover serves any caller, whether or not it belongs to a cluster.
func (m *Joiner) HandleDiscover(ctx context.Context, peer transport.Identity, q *nodepb.DiscoverRequest) (*nodepb.DiscoverReply, error) {
	if q.Self.GetNodeId() != peer.NodeID {
		return nil, fsm.Errorf(fsm.CodeInvalidArgument, "node %s sent a discovery request as node %s", peer.NodeID, q.Self.GetNodeId())
	}
	if hook := testhook.Of(m.Cfg.Hooks).Discover; hook != nil {
		if err := hook(); err != nil {
			return nil, err
		}
	}
	if !m.isStranger(q.Self, q.ReplicaAddrs, q.Self.Addr) {
		m.observePeer(q.Self, peer.Boot)
		for _, p := range q.Known {
			m.Book.Learn(p.NodeId, p.Addr, 0)
		}
	}
	if len(m.Raft.Servers()) <= 1 {
		m.Advertise.CheckAddress() // the caller may be the first peer that this node learns of
	}
	reply := &nodepb.DiscoverReply{Self: m.DescribeSelf(), Known: m.Discovery.Seen.Recent(), AbsentMs: m.Discovery.Absences.Report(time.Now())}
	if q.Self.ClusterId == "" && reply.Self.ClusterId != "" {
		if !slices.Contains(m.Discovery.Resolver.Last().Addrs, q.Self.Addr) { // the last answer may predate the caller
			ctx, cancel := context.WithTimeout(ctx, discovery.DiscoverWait)
			defer cancel()
			m.Discovery.ResolveJoin(ctx)
		}
		reply.ReplicaAddrs = m.replicaAddrs()
	}
	return reply, nil
}
