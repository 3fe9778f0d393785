package generation

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/base/datadir"
	"github.com/miwnode/miwnode/node/internal/cluster/discovery"
	"github.com/miwnode/miwnode/node/internal/core"
	"github.com/miwnode/miwnode/node/internal/recovery"
	"github.com/miwnode/miwnode/node/nodepb"
	"github.com/miwnode/miwnode/transport"
)

// generationState is what a node knows about the generation of its cluster.
type generationState struct {
	superseded sync.Once
	holding    atomic.Value // a string; see holdForGeneration

	mu          sync.Mutex
	FormerAddrs []string           // where the next checkProvisional also looks for an earlier generation
	later       transport.Identity // a node of a later, provisional generation
	laterAt     time.Time          // when that was seen
}

// CheckGeneration handles a peer of another cluster. A node of an old generation stops: with other
// such nodes it could grant the same leases as the new generation. A provisional generation stops
// only nodes that have no quorum and keep their state.
func (n *State) CheckGeneration(peer transport.Identity) {
	promise := n.Promise() // it ends after the cluster ID has changed
	mine := n.Ident.ClusterID()
	switch later := recovery.Supersedes(peer.ClusterID, mine); {
	case promise != nil && promise.Attempt.ClusterId == peer.ClusterID:
		n.Up.WakeRecovery()
	case later && peer.Provisional && (n.Disposable() || !n.NoQuorum()):
		n.Others.mu.Lock()
		n.Others.later, n.Others.laterAt = peer, time.Now()
		n.Others.mu.Unlock()
	case later:
		n.Others.superseded.Do(func() { n.stopSuperseded(peer) })
	case recovery.Supersedes(mine, peer.ClusterID) && n.provisional():
		n.Others.mu.Lock()
		n.Others.FormerAddrs = core.Distinct(append(n.Others.FormerAddrs, peer.Addr))
		n.Others.mu.Unlock()
	case recovery.Supersedes(mine, peer.ClusterID) && n.Cfg.AutoRecover > 0:
		n.LogLimited("generation/"+peer.NodeID, "refused a connection from an old generation; that node must restart empty", "peer", peer.NodeID, "addr", peer.Addr)
	case recovery.Supersedes(mine, peer.ClusterID) && n.LogLimiter.Allow("generation/"+peer.NodeID):
		// The peer may be the guard of a dead node, which gives up on its own.
		n.Log.Warn("refused a connection from an old generation; if that node still runs, stop it, move its data directory aside and start it with an empty one", "peer", peer.NodeID, "addr", peer.Addr)
	}
}

func (n *State) stopSuperseded(by transport.Identity) {
	if n.Disposable() {
		n.LeaveGeneration(by.ClusterID, fmt.Sprintf("the cluster was recovered without it, and node %s at %s runs the new generation", by.NodeID, by.Addr))
		return
	}
	record := recovery.SupersededRecord{Format: datadir.Format, ClusterID: by.ClusterID, NodeID: by.NodeID, Addr: by.Addr}
	if err := n.DataDir.Write(recovery.SupersededFile, record); err != nil {
		n.Log.Error("cannot mark the data directory as superseded", "err", err)
	}
	n.Fail(record.Err(n.DataDir.Root))
}

// LaterGeneration describes a later, provisional generation that was recently seen, or returns "".
func (n *State) LaterGeneration() string {
	g, mine := &n.Others, n.Ident.ClusterID()
	g.mu.Lock()
	defer g.mu.Unlock()
	if time.Since(g.laterAt) > 2*RivalInterval || !recovery.Supersedes(g.later.ClusterID, mine) {
		return ""
	}
	return fmt.Sprintf("node %s at %s runs a recovered cluster, which replaces this one at its first grant", g.later.NodeID, g.later.Addr)
}

// HoldForGeneration reports why this leader does not serve, or with "" that the wait is over.
func (n *State) HoldForGeneration(why string) { n.ReportHold("this leader does not serve yet", why) }

func (n *State) ReportHold(what, why string) {
	if why == "" {
		n.Others.holding.Store("")
		return
	}
	if n.Others.holding.Store(what + ", because " + why); n.LogLimiter.Allow("generation") {
		n.Log.Warn(what, "why", why)
	}
}

func (n *State) GenerationWarnings() []string {
	if why, _ := n.Others.holding.Load().(string); why != "" {
		return []string{why}
	}
	return nil
}

// provisional reports whether the node's generation gives way to an earlier one with a quorum. It
// does until it has granted a lease or admitted a node of release 0.3.0.
func (n *State) provisional() bool {
	return n.Current.Provisional(n.Ident.ClusterID(), n.View().LastToken())
}

func (n *State) DescribeGeneration() *nodepb.Generation {
	return n.Current.Describe(n.Ident.ClusterID(), n.View().LastToken())
}

// KeptAddresses returns the members whose addresses the node keeps, or nil for all nodes. A provisional
// generation looks for its predecessor at the addresses of former members.
func (n *State) KeptAddresses() []raft.Server {
	if n.provisional() {
		return nil
	}
	return n.Raft.CurrentServers()
}

// LastRecovery returns Status.LastRecovery.
func (n *State) LastRecovery() (r origin) {
	g := n.DescribeGeneration()
	if g.RecoveredBy != "" {
		r.At, r.NodeID = time.UnixMilli(g.RecoveredAtMs), g.RecoveredBy
	}
	if g.LeaderContactMs != 0 {
		r.LastLeaderContact = time.UnixMilli(g.LeaderContactMs)
	}
	return r
}

// CheckProvisional returns an error if the node's generation is provisional and an earlier one
// has a quorum. It runs before the node listens, because older releases stop at the first
// handshake with a later generation, and then periodically.
func (n *State) CheckProvisional(ctx context.Context) error {
	clusterID, lastToken := n.Ident.ClusterID(), n.View().LastToken()
	if len(n.Raft.Servers()) <= 1 && n.LastRecovery().At.IsZero() {
		lastToken = 0 // it may be a trial, whose next start must still look for the former cluster
	}
	// A restarted node cannot apply its log without a leader. giveWay would find a first grant there too,
	// but only after a returning leader of the former generation has waited in vain.
	if n.provisional() && !n.LastRecovery().At.IsZero() && n.Trans.Load() != nil && !n.Life.Served() && n.NoQuorum() && n.loggedGrant(clusterID) {
		n.Current.Confirm(clusterID)
	}
	if err := n.Current.Save(clusterID, lastToken); err != nil {
		return err
	}
	// These addresses are checked only once, so that a trial with another secret does not keep
	// disturbing the running cluster.
	n.Others.mu.Lock()
	addrs := n.Others.FormerAddrs
	n.Others.FormerAddrs = nil
	n.Others.mu.Unlock()
	for n.provisional() {
		former, err := n.findFormerQuorum(ctx, addrs)
		switch {
		case err != nil:
			return err
		case former.peer.NodeID != "":
			// Beside an active generation, followers stop at once, so that their leader cannot commit a grant.
			if !former.active {
				n.awaitLeaderExit(ctx)
			}
			return n.giveWay(former.peer, len(addrs) > 0 && n.Trans.Load() == nil)
		case !former.electing:
			return nil
		}
		if err := syncutil.Sleep(ctx, RivalRetry); err != nil {
			return err
		}
	}
	return nil
}

// loggedGrant reports whether the generation is confirmed, or would be if the whole log were applied.
func (n *State) loggedGrant(clusterID string) bool {
	stored, _ := n.Preview.Of(n.View(), n.Raft.Store) // as in withLog
	return !n.Current.Provisional(clusterID, cmp.Or(stored, n.View()).LastToken())
}

// awaitLeaderExit gives a leader the time to give way before this node does. If the followers went first,
// it could log a first grant that never commits, and both generations would lose their quorum.
func (n *State) awaitLeaderExit(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 2*RivalInterval+discovery.Timeout)
	defer cancel()
	for leader := n.Raft.Leader(); leader != "" && leader != n.Ident.ID && leader == n.Raft.Leader() && ctx.Err() == nil; {
		_ = syncutil.Sleep(ctx, core.ReconcileInterval)
	}
}

// giveWay returns the error that stops a provisional node in favor of peer's generation, or nil if a
// first grant has reached the log meanwhile. restored means that the node starts from a backup.
func (n *State) giveWay(peer transport.Identity, restored bool) error {
	var err error
	provisional, starting := true, n.Trans.Load() == nil
	if starting {
		var lastToken uint64
		lastToken, err = recovery.LastToken(n.DataDir)
		provisional = n.Current.Provisional(n.Ident.ClusterID(), lastToken)
	} else {
		err = n.Raft.StopIf(func() bool {
			provisional = !n.loggedGrant(n.Ident.ClusterID())
			return provisional
		})
	}
	switch trial := starting && n.LastRecovery().At.IsZero(); {
	case err != nil:
		return err
	case !provisional && !trial:
		n.Current.Confirm(n.Ident.ClusterID())
		return nil
	case provisional && n.Disposable() && !restored:
		n.LeaveGeneration(peer.ClusterID, fmt.Sprintf("its cluster was recovered, but the former one still runs on node %s at %s", peer.NodeID, peer.Addr))
		return n.StopErr()
	}
	return &datadir.Error{Dir: n.DataDir.Root, Kind: datadir.ErrOtherCluster, Text: fmt.Sprintf(
		"holds a recovered or restored cluster, but the former cluster still runs: node %s at %s belongs to it; "+
			"to try a backup, start with another secret and --workers=false, and without --join, --singleton or --group; "+
			"to replace that cluster and lose its newer writes, stop its nodes first, or start with --supersede (node.Config.Supersede)",
		peer.NodeID, peer.Addr)}
}

// formerQuorum describes the earlier generations to which a provisional one gives way.
type formerQuorum struct {
	peer     transport.Identity // has a leader, or cannot tell because it runs an older release; may be zero
	active   bool               // work may be running under that leader's leases
	electing bool               // an election may be under way
}

// findFormerQuorum looks at addrs, the join addresses and those of known peers.
func (n *State) findFormerQuorum(ctx context.Context, addrs []string) (former formerQuorum, err error) {
	t, err := transport.NewClient(n.ClientConfig())
	if err != nil {
		return former, err
	}
	defer t.Close()
	addrs = core.Distinct(slices.Concat(addrs, n.Discovery.ResolveJoin(ctx).Addrs, n.Book.Addrs(n.Ident.ID)))
	idle, returning := map[string]transport.Identity{}, map[string]bool{} // by cluster ID
	for i, p := range syncutil.Each(addrs, func(addr string) transport.Identity { p, _ := n.Identify(ctx, t, addr); return p }) {
		if !recovery.GivesWay(n.Ident.ClusterID(), n.DescribeGeneration().YieldsTo, p.ClusterID) {
			continue
		}
		s, err := n.CompareWith(ctx, addrs[i], &nodepb.ClusterState{})
		// A node that would discard its state does not act on a call that has merely failed.
		unknown := err != nil && n.Trans.Load() == nil && (!n.Disposable() || errors.Is(err, fsm.ErrInvalidArgument))
		hasLeader := s.GetHasLeader() && s.ClusterId == p.ClusterID
		switch {
		case unknown, hasLeader && !s.Returning && s.Active:
			return formerQuorum{peer: p, active: true}, ctx.Err()
		case hasLeader && !s.Returning:
			idle[p.ClusterID] = p
		case s.GetLeads() && s.Returning:
			returning[p.ClusterID] = true
		case err == nil && !s.GetNoQuorum() && !s.GetLost() && !s.GetReturning():
			former.electing = true
		}
	}
	for id, p := range idle {
		if !returning[id] { // a follower without Config.AutoRecover does not know that its leader waits
			former.peer = p
		}
	}
	return former, ctx.Err()
}

// origin is a node.Recovery.
type origin struct {
	At                time.Time
	NodeID            string
	LastLeaderContact time.Time
}
