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
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/node/internal/cluster/discovery"
	"github.com/miwnode/miwnode/node/internal/core"
	"github.com/miwnode/miwnode/transport"
)

// DescribeSelf returns this node's description for discovery.
func (j *Joiner) DescribeSelf() *nodepb.Peer {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.described++
	id, current := j.Identity(), j.generation.Commitments().Get()
	return &nodepb.Peer{
		NodeId: id.NodeID, Addr: id.Addr, ClusterId: id.ClusterID, Boot: id.Boot, Sequence: j.described,
		Provisional: id.Provisional, HasLeader: j.Raft.Leader() != "" && !j.autorecover.Returning(), HasReserve: j.autorecover.HasReserve(),
		Expect: uint32(j.Cfg.BootstrapExpect), PromisedTo: current.ClusterID, Abandoned: current.Abandoned, MaxVersion: j.Version(),
		Leaving:  syncutil.IsClosed(j.Closing()) || j.generation.HasLeft(),
		NonVoter: j.Raft.Instance.Load() != nil && !protocol.IsVoter(j.Raft.Servers(), id.NodeID),
		Starting: !syncutil.IsClosed(j.Life.CaughtUp()), KeepsVote: j.keepsVote.Load(),

		OnceKeys: j.Life.AwaitedOnces(), MemberDelays: j.health.MemberDelays(), AutoRecover: j.Cfg.AutoRecover > 0,
		UpgradeElapsedMs: j.upgrade.Elapsed().Milliseconds(), ServedMs: j.rivals.Served().Milliseconds(), Timeline: j.rivals.Timeline(),
	}
}

// SetKeepsVote sets whether the description says that this stopping node waits while the quorum needs it.
func (j *Joiner) SetKeepsVote(keeps bool) { j.keepsVote.Store(keeps) }

// observePeer records a peer's description of itself.
func (j *Joiner) observePeer(p *nodepb.Peer, boot uint64) {
	if p == nil || p.NodeId == "" || p.NodeId == j.Ident.ID {
		return
	}
	// A member accepts the address of a non-member only once that node has joined.
	if mine := j.Ident.ClusterID(); mine == "" || p.ClusterId == mine {
		j.Book.Learn(p.NodeId, p.Addr, boot)
	}
	if p.ClusterId != "" {
		j.discovery.NoteCluster()
	}
	if j.discovery.Seen().Observe(p) {
		syncutil.Notify(j.wake)
	}
	if err := j.generation.Commitments().Release(p.NodeId, p.Abandoned); err != nil {
		j.Log.Warn("cannot release the bootstrap commitment: check the data directory", "founder", p.NodeId, "err", err)
	}
	j.autorecover.ObservePeer(p)
	j.upgrade.MergeTimer(p)
	j.health.RememberDelays(p.MemberDelays)
	j.adoptIfCommitted(p.ClusterId)
	j.rivals.MergeServed(p)
}

// observeHandshake is observePeer for a peer of which only the handshake is known.
func (j *Joiner) observeHandshake(peer transport.Identity) {
	if current := j.generation.Commitments().Get(); current.ClusterID != "" && current.ClusterID == peer.ClusterID {
		syncutil.Notify(j.wake) // the cluster that this node committed to exists: discover again
	}
}

// discover queries all candidate addresses concurrently.
func (j *Joiner) discover(ctx context.Context) {
	addrs := j.candidates(ctx)
	type result struct {
		addr string
		err  error
	}
	results := make(chan result, len(addrs))
	for _, addr := range addrs {
		j.discovering.Go(func() {
			_, err := j.DiscoverAddr(ctx, addr)
			results <- result{addr, err}
		})
	}
	// A slow peer must not delay the round.
	timer := time.NewTimer(discovery.RoundWait)
	defer timer.Stop()
	for len(addrs) > 0 {
		select {
		case r := <-results:
			j.noteErr(r.err)
			addrs = slices.DeleteFunc(addrs, func(addr string) bool { return addr == r.addr })
		case <-timer.C:
			j.noteErr(fmt.Errorf("%s: no response within %v", addrs[0], discovery.RoundWait))
			return
		}
	}
}

func (j *Joiner) noteErr(err error) {
	if err != nil {
		j.mu.Lock()
		j.lastErr = err
		j.mu.Unlock()
	}
}

// DiscoverAddr exchanges peer descriptions with the node at addr.
func (j *Joiner) DiscoverAddr(ctx context.Context, addr string) (*nodepb.DiscoverReply, error) {
	ctx, cancel := context.WithTimeout(ctx, j.Latency.Stretch(discovery.Timeout))
	defer cancel()
	q, reply := &nodepb.DiscoverRequest{Self: j.DescribeSelf(), Known: j.discovery.Seen().Recent(), ReplicaAddrs: j.replicaAddrs()}, &nodepb.DiscoverReply{}
	if err := j.CallAddr(ctx, addr, "", protocol.MethodDiscover, q, reply); err != nil {
		refused, ok := errors.AsType[*transport.RefusedError](err)
		foreign := ok && refused.Refusal == transport.RefusedOtherCluster
		mayBeMember := !foreign && reachedNode(err)
		if mayBeMember && j.Ident.ClusterID() == "" && slices.Contains(j.discovery.Resolver().Last().Addrs, addr) {
			// A member that serves no calls yet still names its cluster in a handshake.
			if peer, _ := j.Identify(ctx, j.Transport.Load(), addr); peer.ClusterID != "" {
				j.discovery.NoteCluster()
			}
		}
		return nil, fmt.Errorf("%s: %w", addr, err)
	}
	if j.isStranger(reply.Self, reply.ReplicaAddrs, addr) {
		return nil, fmt.Errorf("%s: %w", addr, errStranger)
	}
	j.observePeer(reply.Self, 0)
	if !syncutil.IsClosed(j.Life.CaughtUp()) {
		j.discovery.Absences().Merge(reply.AbsentMs, time.Now())
	}
	for _, p := range reply.Known {
		j.Book.Learn(p.NodeId, p.Addr, 0)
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
func (j *Joiner) pollAll(ctx context.Context) discovery.Poll {
	answer := j.discovery.ResolveJoin(ctx)
	j.advertise.Check() // as in candidates
	responses := syncutil.Each(j.withoutSelf(slices.Concat(answer.Addrs, j.Book.Addrs(j.Ident.ID))), func(addr string) discovery.Response {
		reply, err := j.DiscoverAddr(ctx, addr)
		return discovery.Response{Addr: addr, Reply: reply, Err: err, Stalled: j.discovery.Stalled(ctx, addr, err), Refused: errors.Is(err, errStranger) || reachedNode(err)}
	})
	return j.discovery.Seen().Poll(answer, responses, j.Ident.ID, j.Addr(), j.Advertised())
}

// candidates returns the join addresses and the last known addresses of peers. In a large
// cluster those are the voters and a random few: without a leader, every node repeats this.
func (j *Joiner) candidates(ctx context.Context) []string {
	answer := j.discovery.ResolveJoin(ctx)
	if j.noteErr(answer.Err); answer.Err != nil && ctx.Err() == nil {
		j.LogLimited("lookup", "join name does not resolve", "err", answer.Err)
	}
	j.advertise.Check() // before the peers in the answer learn this node's address
	known := j.Book.Addrs(j.Ident.ID)
	if j.Ident.ClusterID() != "" || j.discovery.SawCluster() { // a bootstrap needs to see all peers
		known = sample(known, maxDiscoverPeers)
		for _, id := range j.Raft.Voters() {
			if addr, err := j.Book.Resolve(id); err == nil {
				known = append(known, addr)
			}
		}
	}
	return j.withoutSelf(append(known, answer.Addrs...))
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
func (j *Joiner) withoutSelf(addrs []string) []string {
	return slices.DeleteFunc(core.Distinct(addrs), func(a string) bool { return a == j.Addr() || a == j.Advertised() })
}

// HandleDiscover serves any caller, whether or not it belongs to a cluster.
func (j *Joiner) HandleDiscover(ctx context.Context, peer transport.Identity, q *nodepb.DiscoverRequest) (*nodepb.DiscoverReply, error) {
	if q.Self.GetNodeId() != peer.NodeID {
		return nil, fsm.Errorf(fsm.CodeInvalidArgument, "node %s sent a discovery request as node %s", peer.NodeID, q.Self.GetNodeId())
	}
	if hook := testhook.Of(j.Cfg.Hooks).Discover; hook != nil {
		if err := hook(); err != nil {
			return nil, err
		}
	}
	if !j.isStranger(q.Self, q.ReplicaAddrs, q.Self.Addr) {
		j.observePeer(q.Self, peer.Boot)
		for _, p := range q.Known {
			j.Book.Learn(p.NodeId, p.Addr, 0)
		}
	}
	if len(j.Raft.Servers()) <= 1 {
		j.advertise.Check() // the caller may be the first peer that this node learns of
	}
	reply := &nodepb.DiscoverReply{Self: j.DescribeSelf(), Known: j.discovery.Seen().Recent(), AbsentMs: j.discovery.Absences().Report(time.Now())}
	if q.Self.ClusterId == "" && reply.Self.ClusterId != "" {
		if !slices.Contains(j.discovery.Resolver().Last().Addrs, q.Self.Addr) { // the last answer may predate the caller
			ctx, cancel := context.WithTimeout(ctx, discovery.RoundWait)
			defer cancel()
			j.discovery.ResolveJoin(ctx)
		}
		reply.ReplicaAddrs = j.replicaAddrs()
	}
	return reply, nil
}
