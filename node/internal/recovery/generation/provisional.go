package generation

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/node/internal/base/datadir"
	"github.com/miwnode/miwnode/node/internal/cluster/discovery"
	"github.com/miwnode/miwnode/node/internal/core"
	"github.com/miwnode/miwnode/node/internal/recovery"
	"github.com/miwnode/miwnode/transport"
)

// provisional reports whether the node's generation gives way to an earlier one with a quorum. It
// does until it has granted a lease or raised its tokens.
func (t *Tracker) provisional() bool {
	return t.Current.Provisional(t.Ident.ClusterID(), t.View().LastToken())
}

// KeptAddresses returns the members whose addresses the node keeps, or nil for all nodes. A provisional
// generation looks for its predecessor at the addresses of former members.
func (t *Tracker) KeptAddresses() []raft.Server {
	if t.provisional() {
		return nil
	}
	return t.Raft.CurrentServers()
}

// CheckProvisional returns an error if the node's generation is provisional and an earlier one
// has a quorum. It runs before the node listens, and then periodically.
func (t *Tracker) CheckProvisional(ctx context.Context) error {
	clusterID, lastToken := t.Ident.ClusterID(), t.View().LastToken()
	if len(t.Raft.Servers()) <= 1 && t.LastRecovery().At.IsZero() {
		lastToken = 0 // it may be a trial, whose next start must still look for the former cluster
	}
	// A first grant in the log confirms the generation, even if the node cannot apply it. giveWay would
	// find that grant too, but only after a returning leader of the former generation has waited in vain.
	provisionalAutoRecovery := t.provisional() && !t.LastRecovery().At.IsZero()
	if provisionalAutoRecovery && t.startedWithoutQuorum() && t.loggedGrant(clusterID) {
		t.Current.Confirm(clusterID)
	}
	if err := t.Current.Save(clusterID, lastToken); err != nil {
		return err
	}
	// These addresses are checked only once, so that a trial with another secret does not keep
	// disturbing the running cluster.
	t.mu.Lock()
	addrs := t.formerAddrs
	t.formerAddrs = nil
	t.mu.Unlock()
	for t.provisional() {
		former, err := t.findFormerQuorum(ctx, addrs)
		switch {
		case err != nil:
			return err
		case former.peer.NodeID != "":
			// Beside an active generation, followers stop at once, so that their leader cannot commit a grant.
			if !former.active {
				t.awaitLeaderExit(ctx)
			}
			return t.giveWay(former.peer, len(addrs) > 0 && t.Transport.Load() == nil)
		case !former.electing:
			return nil
		}
		if err := syncutil.Sleep(ctx, RetryInterval); err != nil {
			return err
		}
	}
	return nil
}

// startedWithoutQuorum reports whether the node listens, has no quorum, and has not been served by a
// leader since its start. Such a node cannot apply its log.
func (t *Tracker) startedWithoutQuorum() bool {
	return t.Transport.Load() != nil && !t.Life.Served() && t.NoQuorum()
}

// loggedGrant reports whether the generation is confirmed, or would be if the whole log were applied.
func (t *Tracker) loggedGrant(clusterID string) bool {
	stored, _ := t.Preview(t.View()) // a read fails if it overlaps a compaction
	return !t.Current.Provisional(clusterID, cmp.Or(stored, t.View()).LastToken())
}

// awaitLeaderExit gives a leader the time to give way before this node does. If the followers went first,
// it could log a first grant that never commits, and both generations would lose their quorum.
func (t *Tracker) awaitLeaderExit(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 2*CheckInterval+discovery.Timeout)
	defer cancel()
	leader := t.Raft.Leader()
	following := leader != "" && leader != t.Ident.ID
	for following && leader == t.Raft.Leader() && ctx.Err() == nil {
		_ = syncutil.Sleep(ctx, core.PollInterval)
	}
}

// giveWay returns the error that stops a provisional node in favor of peer's generation, or nil if a
// first grant has reached the log meanwhile. restored means that the node starts from a backup.
func (t *Tracker) giveWay(peer transport.Identity, restored bool) error {
	var err error
	provisional, starting := true, t.Transport.Load() == nil
	if starting {
		var lastToken uint64
		lastToken, err = recovery.LastToken(t.DataDir)
		provisional = t.Current.Provisional(t.Ident.ClusterID(), lastToken)
	} else {
		err = t.Raft.StopIf(func() bool {
			provisional = !t.loggedGrant(t.Ident.ClusterID())
			return provisional
		})
	}
	switch trial := starting && t.LastRecovery().At.IsZero(); {
	case err != nil:
		return err
	case !provisional && !trial:
		t.Current.Confirm(t.Ident.ClusterID())
		return nil
	case provisional && t.Disposable() && !restored:
		t.LeaveGeneration(peer.ClusterID, fmt.Sprintf("its cluster was recovered, but the former one still runs on node %s at %s", peer.NodeID, peer.Addr))
		return t.StopErr()
	}
	return &datadir.Error{Dir: t.DataDir.Root, Kind: datadir.ErrOtherCluster, Text: fmt.Sprintf(
		"holds a recovered or restored cluster, but the former cluster still runs: node %s at %s belongs to it; "+
			"to try a backup, start with another secret and --workers=false, and without --join, --singleton or --group; "+
			"to replace that cluster and lose its newer writes, stop its nodes first, or start with --supersede (node.Config.Supersede)",
		peer.NodeID, peer.Addr)}
}

// formerQuorum describes the earlier generations to which a provisional one gives way.
type formerQuorum struct {
	peer     transport.Identity // has a leader, or has not described its cluster; may be zero
	active   bool               // work may be running under that leader's leases
	electing bool               // an election may be under way
}

// findFormerQuorum looks at addrs, the join addresses and those of known peers.
func (t *Tracker) findFormerQuorum(ctx context.Context, addrs []string) (former formerQuorum, err error) {
	client, err := transport.NewClient(t.ClientConfig())
	if err != nil {
		return former, err
	}
	defer client.Close()
	addrs = core.Distinct(slices.Concat(addrs, t.discovery.ResolveJoin(ctx).Addrs, t.Book.Addrs(t.Ident.ID)))
	idle, returning := map[string]transport.Identity{}, map[string]bool{} // by cluster ID
	for i, p := range syncutil.Each(addrs, func(addr string) transport.Identity { p, _ := t.Identify(ctx, client, addr); return p }) {
		if !recovery.GivesWay(t.Ident.ClusterID(), t.Describe().YieldsTo, p.ClusterID) {
			continue
		}
		s, err := t.CompareWith(ctx, addrs[i], &nodepb.ClusterState{})
		// A starting node assumes that a peer which does not describe its cluster has a quorum, unless it
		// would then discard its state.
		failedAtStart := err != nil && t.Transport.Load() == nil
		unknown := failedAtStart && !t.Disposable()
		cannotServe := s.GetNoQuorum() || s.GetLost() || s.GetReturning()
		hasLeader := s.GetHasLeader() && s.ClusterId == p.ClusterID
		switch {
		case unknown, hasLeader && !s.Returning && s.Active:
			return formerQuorum{peer: p, active: true}, ctx.Err()
		case hasLeader && !s.Returning:
			idle[p.ClusterID] = p
		case s.GetLeads() && s.Returning:
			returning[p.ClusterID] = true
		case err == nil && !cannotServe:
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
