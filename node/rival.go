package node

import (
	"cmp"
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/stateversion"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/discovery"
	"github.com/miwnode/miwnode/node/internal/protocol"
	"github.com/miwnode/miwnode/node/internal/recovery"
	"github.com/miwnode/miwnode/node/internal/rivals"
	"github.com/miwnode/miwnode/node/nodepb"
	"github.com/miwnode/miwnode/transport"
)

const (
	// rivalInterval is the mean time between two checks of the join addresses. rivalRetry is
	// that time while a split is being resolved.
	rivalInterval = 3 * time.Second
	rivalRetry    = 500 * time.Millisecond

	// noQuorumTimeouts is how many raft timeouts without a leader mean more than an election.
	noQuorumTimeouts = 10
	// tokenSlack exceeds the tokens that a rival grants between its response and its stop.
	tokenSlack = 100_000
)

// rivalMonitor looks for other clusters at the node's join addresses, and ends a split. The
// winner records its win in its replicated state. A node that learns of that record gives up its
// own cluster for good.
type rivalMonitor struct {
	n        *Node
	started  time.Time
	checking *semaphore.Weighted
	wake     chan struct{} // one slot
	holding  atomic.Bool   // this node leads and waits in awaitNoRival
	rejoin   atomic.Bool   // Node.Rejoin has been called
	lost     atomic.Pointer[recovery.LostRecord]
	preview  recovery.Preview

	mu      sync.Mutex
	members map[string]transport.Identity // of this cluster, by join address
	others  map[string]*rivals.Other      // by cluster ID; nil before the first check
	self    *rivals.State                 // what others were compared with
	// contacts counts the requests of possible rivals. The latest check began at checked.
	contacts, checked uint64
	notify            func(context.Context) // tells the other members that the cluster has lost
}

func newRivalMonitor(n *Node) (*rivalMonitor, error) {
	r := &rivalMonitor{n: n, started: time.Now(), checking: semaphore.NewWeighted(1), wake: make(chan struct{}, 1)}
	var lost recovery.LostRecord
	found, err := n.dataDir.Read(recovery.LostFile, &lost)
	if found {
		r.lost.Store(&lost)
	}
	return r, err
}

// run checks the join addresses while the node is a voter or has no quorum. In a healthy cluster
// a check costs one lookup of each join name.
func (r *rivalMonitor) run(ctx context.Context) error {
	n := r.n
	select {
	case <-n.members.joinDone:
	case <-ctx.Done():
	}
	for ctx.Err() == nil {
		wait := rivalInterval
		switch {
		case n.ident.ClusterID() == "":
		case r.lost.Load() != nil:
			r.afterLoss(ctx)
			wait = rivalRetry
		case r.holding.Load():
			wait = rivalRetry
		case n.noQuorum() || protocol.IsVoter(n.raft.Servers(), n.ident.ID):
			if r.check(ctx); r.unresolved() != nil {
				wait = rivalRetry
			}
		default:
			r.mu.Lock()
			r.members, r.others = nil, nil
			r.mu.Unlock()
		}
		if n.raft.Leader() != "" {
			r.preview.Release()
		}
		if err := n.checkProvisional(ctx); err != nil {
			return err
		}
		select {
		case <-time.After(wait*5/6 + rand.N(wait/3)):
		case <-r.wake:
		case <-ctx.Done():
		}
	}
	return nil
}

// awaitNoRival delays a new leader while another cluster may be running the same work.
func (r *rivalMonitor) awaitNoRival(ctx context.Context) error {
	defer r.holding.Store(false)
	for {
		starting := !r.n.life.Served() && !r.n.members.joined()
		if !r.suspects(starting) {
			return nil
		}
		self := r.check(ctx)
		if self == nil || r.lost.Load() != nil {
			return cmp.Or(context.Cause(ctx), errLeadershipLost)
		}
		if !slices.ContainsFunc(r.found(), func(o *rivals.Other) bool { return o.Blocks(self, starting, time.Now()) }) {
			return nil
		}
		r.holding.Store(true)
		_ = r.n.raiseImmediate(ctx) // recording a win needs state version 9
		if err := syncutil.Sleep(ctx, rivalRetry); err != nil {
			return err
		}
	}
}

// suspects reports whether a new leader needs a check before it serves. Usually it does not, and
// failover takes no longer.
func (r *rivalMonitor) suspects(starting bool) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, o := range r.others {
		if starting || o.Mutual || o.Precedes(r.self) {
			return true
		}
	}
	return starting && r.others == nil || r.contacts != r.checked
}

// requireCheck keeps this node from beginning to serve without a new check.
func (r *rivalMonitor) requireCheck() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.contacts++
}

// check compares this cluster with every other one at the join addresses. It returns the
// description of this one, or nil if ctx is done.
func (r *rivalMonitor) check(ctx context.Context) *rivals.State {
	if r.checking.Acquire(ctx, 1) != nil {
		return nil
	}
	defer r.checking.Release(1)
	r.mu.Lock()
	n, previous, contacts := r.n, r.others, r.contacts
	r.mu.Unlock()
	joinAddrs := n.members.resolveJoin(ctx).Addrs
	foreign := r.identify(ctx, joinAddrs)

	self, others := &rivals.State{}, map[string]*rivals.Other{}
	if len(foreign) > 0 {
		self = r.describe(ctx, joinAddrs)
		responses := map[string][]*rivals.State{}
		for _, s := range syncutil.Each(foreign, func(addr string) *rivals.State { s, _ := n.compareWith(ctx, addr, self); return s }) {
			if s.GetClusterId() != "" && !recovery.Related(s.ClusterId, self.ClusterId) {
				r.loseTo(self, s)
				responses[s.ClusterId] = append(responses[s.ClusterId], s)
			}
		}
		others = rivals.Assess(self, responses, previous, time.Now())
	}
	if ctx.Err() != nil {
		return nil
	}
	r.mu.Lock()
	r.self, r.others, r.checked = self, others, contacts
	r.mu.Unlock()
	for _, o := range r.found() {
		r.resolve(ctx, self, o)
	}
	for _, warning := range r.warnings() {
		if n.members.logLimiter.Allow("rival") {
			n.log.Warn(warning)
		}
	}
	return self
}

// identify records the members of this cluster at addrs, and returns the addresses of other clusters.
// It does not contact a member again while gossip reports the same process as alive.
func (r *rivalMonitor) identify(ctx context.Context, addrs []string) (foreign []string) {
	n := r.n
	r.mu.Lock()
	known := r.members
	r.mu.Unlock()
	self, gossiped := n.identity(), n.members.gossiped()
	members := make(map[string]transport.Identity)
	for i, peer := range syncutil.Each(addrs, func(addr string) transport.Identity {
		if addr == self.Addr {
			return self
		}
		if peer, ok := known[addr]; ok && gossiped[peer.NodeID].State == "alive" && gossiped[peer.NodeID].Meta.Boot == peer.Boot {
			return peer
		}
		peer, _ := n.identify(ctx, n.trans.Load(), addr) // most often nothing listens there
		return peer
	}) {
		switch {
		case peer.ClusterID == self.ClusterID:
			members[addrs[i]] = peer
		case recovery.Related(peer.ClusterID, self.ClusterID):
			if n.checkGeneration(peer); peer.Provisional {
				_, _ = n.members.discoverAddr(ctx, addrs[i]) // it refuses the call, but learns this node's address
			}
		case peer.ClusterID != "" && peer.NodeID != self.NodeID: // a handshake with the same ID would be refused
			foreign = append(foreign, addrs[i])
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.members = members
	return foreign
}

// found returns the other clusters of the latest check, in the order of their IDs.
func (r *rivalMonitor) found() []*rivals.Other {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.SortedFunc(maps.Values(r.others), func(a, b *rivals.Other) int { return cmp.Compare(a.ClusterId, b.ClusterId) })
}

// unresolved returns a rival that has not given up, or nil.
func (r *rivalMonitor) unresolved() *rivals.Other {
	for _, o := range r.found() {
		if o.Rival(time.Now()) && (!o.Lost || !o.NoQuorum) {
			return o
		}
	}
	return nil
}

// describe returns the state of this node's cluster.
func (r *rivalMonitor) describe(ctx context.Context, joinAddrs []string) *rivals.State {
	n := r.n
	ctx, cancel := context.WithTimeout(ctx, discoverWait)
	defer cancel()
	own, _ := n.cfg.Network.Lookup(ctx, n.advertised()) // the members' addresses may suffice
	r.mu.Lock()
	members := slices.Collect(maps.Keys(r.members))
	r.mu.Unlock()
	view := n.View()
	s := &rivals.State{
		ClusterId: n.ident.ClusterID(), NodeId: n.ident.ID, Addr: n.advertised(),
		JoinAddrs: joinAddrs, OwnAddrs: own, MemberAddrs: members,
		Full:      len(n.raft.Servers()) >= max(1, n.cfg.BootstrapExpect),
		HasLeader: n.raft.Leader() != "" && view.Cluster().LeaderTerm == n.raft.Term(), NoQuorum: n.noQuorum(),
		Active: n.mayHaveHolders(), LastToken: view.LastToken(), Lost: r.lost.Load() != nil,
		RanksByState: r.ranksByState(), HasState: rivals.HasState(view), Returning: n.recovery.returning(),
		Leads: n.raft.Leader() == n.ident.ID,
	}
	if s.Lost {
		return s
	}
	s.Defeated = slices.Collect(maps.Keys(view.Rivals()))
	if !s.HasLeader && (!s.HasState || n.served.counted() == 0) {
		stored, err := r.preview.Of(view, n.raft.Store)
		s.HasState = s.HasState || err != nil || rivals.HasState(stored) // a log that cannot be read may have state
		view = cmp.Or(stored, view)
	}
	s.LastToken, s.HasGranted, s.ServedMs = view.LastToken(), rivals.HasGranted(view), n.served.orEstimate(view).Milliseconds()
	return s
}

// ranksByState reports whether no running member uses the order of release 0.3.0. A member that is
// down takes no part in the decision, and the others may not all know its release.
func (r *rivalMonitor) ranksByState() bool {
	for _, peer := range r.n.members.peers() {
		if peer.State == "alive" && peer.Meta.Version < stateversion.RivalOrder {
			return false
		}
	}
	return r.n.version() >= stateversion.RivalOrder
}

// noQuorum reports whether the node has known no leader for longer than an election takes.
func (n *Node) noQuorum() bool {
	return n.leaderlessFor() > noQuorumTimeouts*n.raftTimeout() || n.recovery.promise() != nil
}

// leaderlessFor returns how long this start of the node has known no leader.
func (n *Node) leaderlessFor() time.Duration {
	return min(n.raft.LeaderlessFor(), time.Since(n.rivals.started))
}

// compareWith exchanges descriptions with the node of another cluster at addr.
func (n *Node) compareWith(ctx context.Context, addr string, self *rivals.State) (*rivals.State, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*discovery.Timeout)
	defer cancel()
	reply := &nodepb.CompareReply{}
	err := n.callOtherCluster(ctx, addr, protocol.MethodCompare, &nodepb.CompareRequest{Cluster: self}, reply)
	return reply.Cluster, err
}

// handleCompare serves compareWith.
func (r *rivalMonitor) handleCompare(ctx context.Context, q *nodepb.CompareRequest) (*nodepb.CompareReply, error) {
	if q.Cluster == nil {
		return nil, fsm.Errorf(fsm.CodeInvalidArgument, "the request describes no cluster")
	}
	joinAddrs := r.n.members.resolveJoin(ctx).Addrs
	self := r.describe(ctx, joinAddrs)
	if o := rivals.Combine(self, []*rivals.State{q.Cluster}); o.Mutual || o.Precedes(self) {
		// From here on, this node does not begin to serve without a check of its own. The caller
		// relies on that if the response says that the cluster has no leader.
		r.requireCheck()
		if _, serving := r.n.raft.Serving(); serving && o.Precedes(self) {
			syncutil.Notify(r.wake)
		}
	}
	r.loseTo(self, q.Cluster)
	// The response must describe the cluster as it is after the steps above.
	return &nodepb.CompareReply{Cluster: r.describe(ctx, joinAddrs)}, nil
}
