package node

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/node/internal/cluster/voters"
	"github.com/miwnode/miwnode/node/internal/core"
)

// keepQuorum keeps a drained voter running for up to limit, while the voters that are not
// stopping need it for their quorum. It returns how long it has waited.
//
// It asks the voters and not the leader, which forgets in an election whom it has allowed to exit.
func (n *Node) keepQuorum(ctx context.Context, limit time.Duration) time.Duration {
	if limit <= 0 || !n.neededForQuorum(ctx) {
		return 0
	}
	began := time.Now()
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	n.join.SetKeepsVote(true)
	defer n.join.SetKeepsVote(false)
	n.core.Log.Info("keeping the quorum until a stopped voter is back", "timeout", limit.Round(time.Second))
	_, _ = n.handOver(ctx, began, false) // the leader may find another member for the vote
	for n.neededForQuorum(ctx) && syncutil.Sleep(ctx, core.PollInterval) == nil {
	}
	return time.Since(began)
}

// neededForQuorum reports whether this node must keep its vote.
func (n *Node) neededForQuorum(ctx context.Context) bool {
	self := n.core.Ident.ID
	return protocol.IsVoter(n.core.Raft.Servers(), self) && voters.NeededForQuorum(self, n.queryVoters(ctx))
}

// peerKeepsQuorum reports whether another voter is waiting in keepQuorum. The leader may have allowed
// that voter to exit, and then no longer counts it.
func (n *Node) peerKeepsQuorum(ctx context.Context) bool {
	return slices.Contains(slices.Collect(maps.Values(n.queryVoters(ctx))), voters.Waiting)
}

// queryVoters returns the states of the other voters, or nil if this node has no reason to wait for them.
func (n *Node) queryVoters(ctx context.Context) map[string]voters.State {
	view := n.View()
	others := slices.DeleteFunc(n.core.Raft.Voters(), func(id string) bool { return id == n.core.Ident.ID })
	serves := func(id string) bool { return nodeServes(view, id) }
	mayWait := n.core.Cfg.QuorumWait > 0 && !n.leavesForGood()
	// Two members can never spare a voter. More can, even if a swap has left only two voters for now.
	if !mayWait || len(n.core.Raft.Servers()) < 3 || !slices.ContainsFunc(others, serves) {
		return nil
	}
	peers := syncutil.Each(others, func(id string) *nodepb.Peer { return n.discovery.QueryMember(ctx, id, n.core.RaftTimeout()) })
	states := map[string]voters.State{}
	for i, id := range others {
		states[id] = voterState(peers[i], serves(id) && n.hadLeaderRecently())
	}
	return states
}

// voterState returns the state of a voter, given its response or nil, and whether its session shows it as running.
func voterState(peer *nodepb.Peer, serves bool) voters.State {
	switch {
	case peer == nil && serves:
		return voters.Unconfirmed // a busy voter can miss a query
	case peer == nil, peer.ClusterId == "":
		return voters.Down
	case peer.KeepsVote:
		return voters.Waiting
	case peer.Leaving:
		return voters.Stopping
	case peer.Starting:
		return voters.Unconfirmed
	}
	return voters.Up
}
