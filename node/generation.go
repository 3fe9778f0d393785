package node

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
	"github.com/miwnode/miwnode/node/internal/datadir"
	"github.com/miwnode/miwnode/node/internal/discovery"
	"github.com/miwnode/miwnode/node/internal/recovery"
	"github.com/miwnode/miwnode/node/internal/rivals"
	"github.com/miwnode/miwnode/node/nodepb"
	"github.com/miwnode/miwnode/transport"
)

// generationState is what a node knows about the generation of its cluster.
type generationState struct {
	*recovery.Current
	superseded sync.Once
	holding    atomic.Value // a string; see holdForGeneration

	mu          sync.Mutex
	formerAddrs []string           // where the next checkProvisional also looks for an earlier generation
	later       transport.Identity // a node of a later, provisional generation
	laterAt     time.Time          // when that was seen
}

// checkGeneration handles a peer of another cluster. A node of an old generation stops: with other
// such nodes it could grant the same leases as the new generation. A provisional generation stops
// only nodes that have no quorum and keep their state.
func (n *Node) checkGeneration(peer transport.Identity) {
	promise := n.recovery.promise() // it ends after the cluster ID has changed
	mine := n.ident.ClusterID()
	switch later := recovery.Supersedes(peer.ClusterID, mine); {
	case promise != nil && promise.Attempt.ClusterId == peer.ClusterID:
		syncutil.Notify(n.recovery.wake)
	case later && peer.Provisional && (n.disposable() || !n.noQuorum()):
		n.generation.mu.Lock()
		n.generation.later, n.generation.laterAt = peer, time.Now()
		n.generation.mu.Unlock()
	case later:
		n.generation.superseded.Do(func() { n.stopSuperseded(peer) })
	case recovery.Supersedes(mine, peer.ClusterID) && n.provisional():
		n.generation.mu.Lock()
		n.generation.formerAddrs = distinct(append(n.generation.formerAddrs, peer.Addr))
		n.generation.mu.Unlock()
	case recovery.Supersedes(mine, peer.ClusterID) && n.cfg.AutoRecover > 0:
		n.members.logLimited("generation/"+peer.NodeID, "refused a connection from an old generation; that node must restart empty", "peer", peer.NodeID, "addr", peer.Addr)
	case recovery.Supersedes(mine, peer.ClusterID) && n.members.logLimiter.Allow("generation/"+peer.NodeID):
		// The peer may be the guard of a dead node, which gives up on its own.
		n.log.Warn("refused a connection from an old generation; if that node still runs, stop it, move its data directory aside and start it with an empty one", "peer", peer.NodeID, "addr", peer.Addr)
	}
}

func (n *Node) stopSuperseded(by transport.Identity) {
	if n.disposable() {
		n.leaveGeneration(by.ClusterID, fmt.Sprintf("the cluster was recovered without it, and node %s at %s runs the new generation", by.NodeID, by.Addr))
		return
	}
	record := recovery.SupersededRecord{Format: datadir.Format, ClusterID: by.ClusterID, NodeID: by.NodeID, Addr: by.Addr}
	if err := n.dataDir.Write(recovery.SupersededFile, record); err != nil {
		n.log.Error("cannot mark the data directory as superseded", "err", err)
	}
	n.fail(record.Err(n.dataDir.Root))
}

// laterGeneration describes a later, provisional generation that was recently seen, or returns "".
func (n *Node) laterGeneration() string {
	g, mine := &n.generation, n.ident.ClusterID()
	g.mu.Lock()
	defer g.mu.Unlock()
	if time.Since(g.laterAt) > 2*rivalInterval || !recovery.Supersedes(g.later.ClusterID, mine) {
		return ""
	}
	return fmt.Sprintf("node %s at %s runs a recovered cluster, which replaces this one at its first grant", g.later.NodeID, g.later.Addr)
}

// awaitNoOtherCluster delays a new leader while a rival or a later generation may grant the same
// leases. A provisional generation gives way once it sees this leader.
func (n *Node) awaitNoOtherCluster(ctx context.Context) error {
	defer n.holdForGeneration("")
	err := n.recovery.awaitCurrent(ctx)
	for ; err == nil; err = syncutil.Sleep(ctx, rivalRetry) {
		err = n.rivals.awaitNoRival(ctx)
		later := n.laterGeneration()
		if err != nil || later == "" {
			break
		}
		n.holdForGeneration(later)
	}
	return cmp.Or(err, n.stopErr())
}

// holdForGeneration reports why this leader does not serve, or with "" that the wait is over.
func (n *Node) holdForGeneration(why string) { n.reportHold("this leader does not serve yet", why) }

func (n *Node) reportHold(what, why string) {
	if why == "" {
		n.generation.holding.Store("")
		return
	}
	if n.generation.holding.Store(what + ", because " + why); n.members.logLimiter.Allow("generation") {
		n.log.Warn(what, "why", why)
	}
}

func (n *Node) generationWarnings() []string {
	if why, _ := n.generation.holding.Load().(string); why != "" {
		return []string{why}
	}
	return nil
}

// provisional reports whether the node's generation gives way to an earlier one with a quorum. It
// does until it has granted a lease or admitted a node of release 0.3.0.
func (n *Node) provisional() bool {
	return n.generation.Provisional(n.ident.ClusterID(), n.View().LastToken())
}

func (n *Node) describeGeneration() *nodepb.Generation {
	return n.generation.Describe(n.ident.ClusterID(), n.View().LastToken())
}

// keptAddresses returns the members whose addresses the node keeps, or nil for all nodes. A provisional
// generation looks for its predecessor at the addresses of former members.
func (n *Node) keptAddresses() []raft.Server {
	if n.provisional() {
		return nil
	}
	return n.raft.CurrentServers()
}

// lastRecovery returns Status.LastRecovery.
func (n *Node) lastRecovery() (r Recovery) {
	g := n.describeGeneration()
	if g.RecoveredBy != "" {
		r.At, r.NodeID = time.UnixMilli(g.RecoveredAtMs), g.RecoveredBy
	}
	if g.LeaderContactMs != 0 {
		r.LastLeaderContact = time.UnixMilli(g.LeaderContactMs)
	}
	return r
}

// checkProvisional returns an error if the node's generation is provisional and an earlier one
// has a quorum. It runs before the node listens, because older releases stop at the first
// handshake with a later generation, and then periodically.
func (n *Node) checkProvisional(ctx context.Context) error {
	clusterID, lastToken := n.ident.ClusterID(), n.View().LastToken()
	if len(n.raft.Servers()) <= 1 && n.lastRecovery().At.IsZero() {
		lastToken = 0 // it may be a trial, whose next start must still look for the former cluster
	}
	// A restarted node cannot apply its log without a leader. giveWay would find a first grant there too,
	// but only after a returning leader of the former generation has waited in vain.
	if n.provisional() && !n.lastRecovery().At.IsZero() && n.trans.Load() != nil && !n.life.Served() && n.noQuorum() && n.loggedGrant(clusterID) {
		n.generation.Confirm(clusterID)
	}
	if err := n.generation.Save(clusterID, lastToken); err != nil {
		return err
	}
	// These addresses are checked only once, so that a trial with another secret does not keep
	// disturbing the running cluster.
	n.generation.mu.Lock()
	addrs := n.generation.formerAddrs
	n.generation.formerAddrs = nil
	n.generation.mu.Unlock()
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
			return n.giveWay(former.peer, len(addrs) > 0 && n.trans.Load() == nil)
		case !former.electing:
			return nil
		}
		if err := syncutil.Sleep(ctx, rivalRetry); err != nil {
			return err
		}
	}
	return nil
}

// loggedGrant reports whether the generation is confirmed, or would be if the whole log were applied.
func (n *Node) loggedGrant(clusterID string) bool {
	stored, _ := n.rivals.preview.Of(n.View(), n.raft.Store) // as in withLog
	return !n.generation.Provisional(clusterID, cmp.Or(stored, n.View()).LastToken())
}

// awaitLeaderExit gives a leader the time to give way before this node does. If the followers went first,
// it could log a first grant that never commits, and both generations would lose their quorum.
func (n *Node) awaitLeaderExit(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 2*rivalInterval+discovery.Timeout)
	defer cancel()
	for leader := n.raft.Leader(); leader != "" && leader != n.ident.ID && leader == n.raft.Leader() && ctx.Err() == nil; {
		_ = syncutil.Sleep(ctx, reconcileInterval)
	}
}

// giveWay returns the error that stops a provisional node in favor of peer's generation, or nil if a
// first grant has reached the log meanwhile. restored means that the node starts from a backup.
func (n *Node) giveWay(peer transport.Identity, restored bool) error {
	var err error
	provisional, starting := true, n.trans.Load() == nil
	if starting {
		var lastToken uint64
		lastToken, err = recovery.LastToken(n.dataDir)
		provisional = n.generation.Provisional(n.ident.ClusterID(), lastToken)
	} else {
		err = n.raft.StopIf(func() bool {
			provisional = !n.loggedGrant(n.ident.ClusterID())
			return provisional
		})
	}
	switch trial := starting && n.lastRecovery().At.IsZero(); {
	case err != nil:
		return err
	case !provisional && !trial:
		n.generation.Confirm(n.ident.ClusterID())
		return nil
	case provisional && n.disposable() && !restored:
		n.leaveGeneration(peer.ClusterID, fmt.Sprintf("its cluster was recovered, but the former one still runs on node %s at %s", peer.NodeID, peer.Addr))
		return n.stopErr()
	}
	return &datadir.Error{Dir: n.dataDir.Root, Kind: datadir.ErrOtherCluster, Text: fmt.Sprintf(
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
func (n *Node) findFormerQuorum(ctx context.Context, addrs []string) (former formerQuorum, err error) {
	t, err := transport.NewClient(n.clientConfig())
	if err != nil {
		return former, err
	}
	defer t.Close()
	addrs = distinct(slices.Concat(addrs, n.members.resolveJoin(ctx).Addrs, n.book.Addrs(n.ident.ID)))
	idle, returning := map[string]transport.Identity{}, map[string]bool{} // by cluster ID
	for i, p := range syncutil.Each(addrs, func(addr string) transport.Identity { p, _ := n.identify(ctx, t, addr); return p }) {
		if !recovery.GivesWay(n.ident.ClusterID(), n.describeGeneration().YieldsTo, p.ClusterID) {
			continue
		}
		s, err := n.compareWith(ctx, addrs[i], &rivals.State{})
		// A node that would discard its state does not act on a call that has merely failed.
		unknown := err != nil && n.trans.Load() == nil && (!n.disposable() || errors.Is(err, fsm.ErrInvalidArgument))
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
