package upgrade

import (
	"context"
	"fmt"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/stateversion"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
)

// RaiseToOldest raises the cluster to the oldest state version at which this node serves, if it is
// below that. The replica must have applied all committed entries. The raise cannot be undone, so the
// node fails instead if a running member lacks that version.
func (u *Upgrader) RaiseToOldest(ctx context.Context) error {
	oldest := u.OldestVersion()
	if u.View().Cluster().Version >= oldest {
		return nil
	}
	servers := u.Raft.Servers()
	peers := syncutil.Each(servers, func(s raft.Server) *nodepb.Peer { return u.queryMember(ctx, string(s.ID)) })
	if err := u.FailBesideUnsupported(peers); err != nil {
		return err
	}
	reason := "node " + u.Ident.ID + " needs it"
	if _, leads := u.Raft.Leading(); !leads {
		return u.requestVersion(ctx, oldest, reason)
	}
	// A leader does not wait for every member, because only a leader that serves can remove a lost one.
	// No member joins before it serves either.
	if !majorityResponds(servers, peers) {
		return fsm.Errorf(fsm.CodeNoQuorum, "no majority of the voters has confirmed state version %d", oldest)
	}
	return u.setVersion(ctx, oldest, reason)
}

// majorityResponds reports whether most voters have a non-nil element in peers, which is parallel to servers.
func majorityResponds(servers []raft.Server, peers []*nodepb.Peer) bool {
	voters, responding := 0, 0
	for i, s := range servers {
		if s.Suffrage == raft.Voter {
			if voters++; peers[i] != nil {
				responding++
			}
		}
	}
	return responding > voters/2
}

// FailBesideUnsupported fails the node, and returns the reason, if one of peers belongs to a cluster and
// lacks the oldest state version at which this node serves. It ignores nil elements.
func (u *Upgrader) FailBesideUnsupported(peers []*nodepb.Peer) error {
	i := slices.IndexFunc(peers, func(p *nodepb.Peer) bool { return p.GetClusterId() != "" && p.MaxVersion < u.OldestVersion() })
	if i < 0 {
		return nil
	}
	steps := "upgrade every node to " + stateversion.OldestRelease + " first"
	if !u.Cfg.Ephemeral { // ephemeral nodes would lose the state
		steps += ", or stop all nodes and then start them on this release"
	}
	err := fmt.Errorf("node %s runs a release before %s, which cannot share a cluster with this one: %s", peers[i].NodeId, stateversion.OldestRelease, steps)
	u.Fail(err)
	return err
}
