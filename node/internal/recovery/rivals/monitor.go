package rivals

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
	"github.com/miwnode/miwnode/node/internal/base/protocol"
	"github.com/miwnode/miwnode/node/internal/cluster/discovery"
	"github.com/miwnode/miwnode/node/internal/cluster/upgrade"
	"github.com/miwnode/miwnode/node/internal/core"
	"github.com/miwnode/miwnode/node/internal/recovery"
	"github.com/miwnode/miwnode/node/internal/recovery/generation"
	"github.com/miwnode/miwnode/node/nodepb"
	"github.com/miwnode/miwnode/transport"
)

// Monitor is the part of a node that this package owns.
type Monitor struct {
	*core.Core
	Discovery  *discovery.Members
	Upgrade    *upgrade.Upgrader
	Generation *generation.State
	Up         Callbacks

	Served      *servedTime
	checking    *semaphore.Weighted
	wake        chan struct{} // one slot
	Holding     atomic.Bool   // this node leads and waits in awaitNoRival
	rejoinAsked atomic.Bool   // Node.Rejoin has been called
	mu          sync.Mutex
	members     map[string]transport.Identity // of this cluster, by join address
	others      map[string]*Other             // by cluster ID; nil before the first check
	self        *State                        // what others were compared with
	// contacts counts the requests of possible rivals. The latest check began at checked.
	contacts, checked uint64
	notify            func(context.Context) // tells the other members that the cluster has lost
}

// Callbacks are the calls into components above this one.
type Callbacks struct {
	DiscoverAddr func(ctx context.Context, addr string) (*nodepb.DiscoverReply, error)
	Returning    func() bool
	Submit       func(ctx context.Context, op fsm.Op) (*fsm.Result, error)
}

const (
	// tokenSlack exceeds the tokens that a rival grants between its response and its stop.
	tokenSlack = 100_000
)

// Open reads whether the cluster has lost.
func (r *Monitor) Open() error {
	r.Generation.Started, r.checking, r.wake = time.Now(), semaphore.NewWeighted(1), make(chan struct{}, 1)
	var lost recovery.LostRecord
	found, err := r.DataDir.Read(recovery.LostFile, &lost)
	if found {
		r.Generation.Lost.Store(&lost)
	}
	return err
}

// Run checks the join addresses while the node is a voter or has no quorum. In a healthy cluster
// a check costs one lookup of each join name.
func (r *Monitor) Run(ctx context.Context) error {
	select {
	case <-r.Discovery.JoinDone:
	case <-ctx.Done():
	}
	for ctx.Err() == nil {
		wait := generation.RivalInterval
		switch {
		case r.Ident.ClusterID() == "":
		case r.Generation.Lost.Load() != nil:
			r.afterLoss(ctx)
			wait = generation.RivalRetry
		case r.Holding.Load():
			wait = generation.RivalRetry
		case r.Generation.NoQuorum() || protocol.IsVoter(r.Raft.Servers(), r.Ident.ID):
			if r.check(ctx); r.Unresolved() != nil {
				wait = generation.RivalRetry
			}
		default:
			r.mu.Lock()
			r.members, r.others = nil, nil
			r.mu.Unlock()
		}
		if r.Raft.Leader() != "" {
			r.Generation.Preview.Release()
		}
		if err := r.Generation.CheckProvisional(ctx); err != nil {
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

// AwaitNoRival delays a new leader while another cluster may be running the same work.
func (r *Monitor) AwaitNoRival(ctx context.Context) error {
	defer r.Holding.Store(false)
	for {
		starting := !r.Life.Served() && !r.Discovery.Joined()
		if !r.suspects(starting) {
			return nil
		}
		self := r.check(ctx)
		if self == nil || r.Generation.Lost.Load() != nil {
			return cmp.Or(context.Cause(ctx), core.ErrLeadershipLost)
		}
		if !slices.ContainsFunc(r.found(), func(o *Other) bool { return o.Blocks(self, starting, time.Now()) }) {
			return nil
		}
		r.Holding.Store(true)
		_ = r.Upgrade.RaiseImmediate(ctx) // recording a win needs state version 9
		if err := syncutil.Sleep(ctx, generation.RivalRetry); err != nil {
			return err
		}
	}
}

// suspects reports whether a new leader needs a check before it serves. Usually it does not, and
// failover takes no longer.
func (r *Monitor) suspects(starting bool) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, o := range r.others {
		if starting || o.Mutual || o.Precedes(r.self) {
			return true
		}
	}
	return starting && r.others == nil || r.contacts != r.checked
}

// RequireCheck keeps this node from beginning to serve without a new check.
func (r *Monitor) RequireCheck() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.contacts++
}

// check compares this cluster with every other one at the join addresses. It returns the
// description of this one, or nil if ctx is done.
func (r *Monitor) check(ctx context.Context) *State {
	if r.checking.Acquire(ctx, 1) != nil {
		return nil
	}
	defer r.checking.Release(1)
	r.mu.Lock()
	previous, contacts := r.others, r.contacts
	r.mu.Unlock()
	joinAddrs := r.Discovery.ResolveJoin(ctx).Addrs
	foreign := r.identifyAll(ctx, joinAddrs)

	self, others := &State{}, map[string]*Other{}
	if len(foreign) > 0 {
		self = r.Describe(ctx, joinAddrs)
		responses := map[string][]*State{}
		for _, s := range syncutil.Each(foreign, func(addr string) *State { s, _ := r.Generation.CompareWith(ctx, addr, self); return s }) {
			if s.GetClusterId() != "" && !recovery.Related(s.ClusterId, self.ClusterId) {
				r.LoseTo(self, s)
				responses[s.ClusterId] = append(responses[s.ClusterId], s)
			}
		}
		others = Assess(self, responses, previous, time.Now())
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
	for _, warning := range r.Warnings() {
		if r.LogLimiter.Allow("rival") {
			r.Log.Warn(warning)
		}
	}
	return self
}

// identifyAll records the members of this cluster at addrs, and returns the addresses of other clusters.
// It does not contact a member again while gossip reports the same process as alive.
func (r *Monitor) identifyAll(ctx context.Context, addrs []string) (foreign []string) {
	r.mu.Lock()
	known := r.members
	r.mu.Unlock()
	self, gossiped := r.Identity(), r.Discovery.Gossiped()
	members := make(map[string]transport.Identity)
	for i, peer := range syncutil.Each(addrs, func(addr string) transport.Identity {
		if addr == self.Addr {
			return self
		}
		if peer, ok := known[addr]; ok && gossiped[peer.NodeID].State == "alive" && gossiped[peer.NodeID].Meta.Boot == peer.Boot {
			return peer
		}
		peer, _ := r.Identify(ctx, r.Trans.Load(), addr) // most often nothing listens there
		return peer
	}) {
		switch {
		case peer.ClusterID == self.ClusterID:
			members[addrs[i]] = peer
		case recovery.Related(peer.ClusterID, self.ClusterID):
			if r.Generation.CheckGeneration(peer); peer.Provisional {
				_, _ = r.Up.DiscoverAddr(ctx, addrs[i]) // it refuses the call, but learns this node's address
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
func (r *Monitor) found() []*Other {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.SortedFunc(maps.Values(r.others), func(a, b *Other) int { return cmp.Compare(a.ClusterId, b.ClusterId) })
}

// Unresolved returns a rival that has not given up, or nil.
func (r *Monitor) Unresolved() *Other {
	for _, o := range r.found() {
		if o.Rival(time.Now()) && (!o.Lost || !o.NoQuorum) {
			return o
		}
	}
	return nil
}

// Describe returns the state of this node's cluster.
func (r *Monitor) Describe(ctx context.Context, joinAddrs []string) *State {
	ctx, cancel := context.WithTimeout(ctx, discovery.DiscoverWait)
	defer cancel()
	own, _ := r.Cfg.Network.Lookup(ctx, r.Advertised()) // the members' addresses may suffice
	r.mu.Lock()
	members := slices.Collect(maps.Keys(r.members))
	r.mu.Unlock()
	view := r.View()
	s := &State{
		ClusterId: r.Ident.ClusterID(), NodeId: r.Ident.ID, Addr: r.Advertised(),
		JoinAddrs: joinAddrs, OwnAddrs: own, MemberAddrs: members,
		Full:      len(r.Raft.Servers()) >= max(1, r.Cfg.BootstrapExpect),
		HasLeader: r.Raft.Leader() != "" && view.Cluster().LeaderTerm == r.Raft.Term(), NoQuorum: r.Generation.NoQuorum(),
		Active: r.Generation.MayHaveHolders(), LastToken: view.LastToken(), Lost: r.Generation.Lost.Load() != nil,
		RanksByState: r.ranksByState(), HasState: HasState(view), Returning: r.Up.Returning(),
		Leads: r.Raft.Leader() == r.Ident.ID,
	}
	if s.Lost {
		return s
	}
	s.Defeated = slices.Collect(maps.Keys(view.Rivals()))
	if !s.HasLeader && (!s.HasState || r.Served.Counted() == 0) {
		stored, err := r.Generation.Preview.Of(view, r.Raft.Store)
		s.HasState = s.HasState || err != nil || HasState(stored) // a log that cannot be read may have state
		view = cmp.Or(stored, view)
	}
	s.LastToken, s.HasGranted, s.ServedMs = view.LastToken(), HasGranted(view), r.Served.orEstimate(view).Milliseconds()
	return s
}

// ranksByState reports whether no running member uses the order of release 0.3.0. A member that is
// down takes no part in the decision, and the others may not all know its release.
func (r *Monitor) ranksByState() bool {
	for _, peer := range r.Discovery.Peers() {
		if peer.State == "alive" && peer.Meta.Version < stateversion.RivalOrder {
			return false
		}
	}
	return r.Version() >= stateversion.RivalOrder
}

// HandleCompare serves compareWith.
func (r *Monitor) HandleCompare(ctx context.Context, q *nodepb.CompareRequest) (*nodepb.CompareReply, error) {
	if q.Cluster == nil {
		return nil, fsm.Errorf(fsm.CodeInvalidArgument, "the request describes no cluster")
	}
	joinAddrs := r.Discovery.ResolveJoin(ctx).Addrs
	self := r.Describe(ctx, joinAddrs)
	if o := Combine(self, []*State{q.Cluster}); o.Mutual || o.Precedes(self) {
		// From here on, this node does not begin to serve without a check of its own. The caller
		// relies on that if the response says that the cluster has no leader.
		r.RequireCheck()
		if _, serving := r.Raft.Serving(); serving && o.Precedes(self) {
			syncutil.Notify(r.wake)
		}
	}
	r.LoseTo(self, q.Cluster)
	// The response must describe the cluster as it is after the steps above.
	return &nodepb.CompareReply{Cluster: r.Describe(ctx, joinAddrs)}, nil
}
