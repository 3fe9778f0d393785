package node

import (
	"context"
	"slices"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/node/internal/base/protocol"
	"github.com/miwnode/miwnode/node/internal/cluster/voters"
	"github.com/miwnode/miwnode/node/internal/core"
)

// keepQuorum keeps a drained voter running for up to Config.QuorumWait, while the voters that are not
// stopping need it for their quorum. It returns how long it has waited.
//
// It asks the voters and not the leader, which forgets in an election whom it has allowed to exit.
func (n *Node) keepQuorum(ctx context.Context) time.Duration {
	if n.core.Cfg.QuorumWait == 0 || n.leavesForGood() {
		return 0
	}
	missing := n.awaitedVoters(ctx)
	if missing == nil {
		return 0
	}
	began := time.Now()
	ctx, cancel := context.WithTimeout(ctx, n.core.Cfg.QuorumWait)
	defer cancel()
	n.core.KeepsVote.Store(true)
	defer n.core.KeepsVote.Store(false)
	n.core.Log.Info("keeping the quorum until a stopped voter is back", "voters", missing, "timeout", n.core.Cfg.QuorumWait)
	_, _ = n.handOver(ctx, began, false) // the leader may find another member for the vote
	for n.awaitedVoters(ctx) != nil && syncutil.Sleep(ctx, core.PollInterval) == nil {
	}
	return time.Since(began)
}

// awaitedVoters queries the other voters, and returns those that this node must wait for.
func (n *Node) awaitedVoters(ctx context.Context) []string {
	self := n.core.Ident.ID
	if !protocol.IsVoter(n.core.Raft.Servers(), self) {
		return nil
	}
	others := slices.DeleteFunc(n.core.Raft.Voters(), func(id string) bool { return id == self })
	peers := syncutil.Each(others, func(id string) *nodepb.Peer { return n.discovery.QueryMember(ctx, id, n.core.RaftTimeout()) })
	view, hasLeader := n.View(), n.hadLeaderRecently()
	states := map[string]voters.State{}
	for i, id := range others {
		session, _ := view.NodeSession(id)
		states[id] = voterState(peers[i], session, hasLeader)
	}
	return voters.Awaited(self, states)
}

// voterState combines a voter's response with its session. Either may be nil.
func voterState(peer *nodepb.Peer, session *fsm.Session, hasLeader bool) voters.State {
	switch {
	case peer == nil && hasLeader && session != nil && !nodeIsStopping(session):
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
