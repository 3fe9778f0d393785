package node

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/miwnode/miwnode/internal/base/stateversion"
	"github.com/miwnode/miwnode/node/internal/upgrade"
	"github.com/miwnode/miwnode/node/nodepb"
)

// upgradeInterval is how often a node checks a pending upgrade if the members do not change.
const upgradeInterval = 5 * time.Second

// upgradeDelay returns Config.UpgradeDelay, at the precision with which members exchange times.
func (n *Node) upgradeDelay() time.Duration { return n.cfg.UpgradeDelay.Truncate(time.Millisecond) }

func (n *Node) upgradeStart() upgrade.Start {
	return upgrade.Start{ClusterID: n.ident.ClusterID(), Boot: n.ident.Boot(), Version: n.version()}
}

// runUpgradeTimer keeps the upgrade timer running while no member is older than this node, and saves
// it once a minute, until the cluster is at the node's version.
func (n *Node) runUpgradeTimer(ctx context.Context) error {
	for saved := time.Duration(0); n.View().Cluster().Version < n.version(); {
		changed := n.members.changed()
		if n.olderMember() != "" {
			n.upgradeTimer.Stop()
		} else if n.ident.ClusterID() != "" {
			n.upgradeTimer.Start(0)
		}
		if elapsed := n.upgradeTimer.Elapsed().Truncate(time.Minute); elapsed != saved {
			if err := upgrade.Save(n.dataDir, n.upgradeStart(), elapsed); err != nil {
				n.members.logLimited("upgrade timer", "cannot save the progress of the upgrade delay; retrying", "err", err)
			} else {
				saved = elapsed
			}
		}
		select {
		case <-time.After(upgradeInterval):
		case <-changed:
		case <-ctx.Done():
			return nil
		}
	}
	<-ctx.Done()
	return nil
}

// mergeUpgradeTimer limits the upgrade timer to that of another member. An older node restarts it
// even if it has not joined yet.
func (n *Node) mergeUpgradeTimer(p *nodepb.Peer) {
	if p.ClusterId != "" && p.ClusterId == n.ident.ClusterID() || p.ClusterId == "" && p.MaxVersion < n.version() {
		n.upgradeTimer.Limit(n.upgradeElapsedOf(p))
	}
}

// upgradeElapsedOf returns the time of a peer's upgrade timer, or 0 if the peer is older.
func (n *Node) upgradeElapsedOf(p *nodepb.Peer) time.Duration {
	if p.MaxVersion < n.version() {
		return 0
	}
	return time.Duration(p.UpgradeElapsedMs) * time.Millisecond
}

// olderMember returns the lowest ID among the members that last ran an older release, or "".
func (n *Node) olderMember() (first string) {
	for id, peer := range n.members.peers() {
		if v := peer.Meta.Version; v != 0 && v < n.version() && (first == "" || id < first) {
			first = id
		}
	}
	return first
}

// upgradeBlocker names a member that appears to prevent the upgrade, or returns nil.
func (n *Node) upgradeBlocker() error {
	peers := n.members.peers()
	for _, id := range slices.Sorted(maps.Keys(peers)) {
		if peers[id].State != "alive" && !n.responsive(id) {
			return silentMemberError(id)
		}
	}
	if id := n.olderMember(); id != "" {
		return fmt.Errorf("node %s runs an older release", id)
	}
	return nil
}

func silentMemberError(id string) error {
	return fmt.Errorf("node %s does not respond: start it, or remove it with miwnode members remove", id)
}

// RollbackStatus says whether a release with an older state version can still run in the cluster:
// "possible", "impossible" or "unknown". The wording of reason may change. It never blocks.
func (n *Node) RollbackStatus() (status, reason string) {
	version := n.View().Cluster().Version
	switch {
	case version >= n.version():
		return "impossible", fmt.Sprintf("releases without state version %d can no longer run in the cluster", version)
	case version == 0 || n.memberErr() != nil:
		return "unknown", "the node cannot confirm the cluster's state version until it is ready"
	}
	reason = fmt.Sprintf("releases with state version %d can still run", version)
	if version == stateversion.Immediate {
		reason = "release 0.3.0 can still run"
	}
	if err := n.upgradeBlocker(); err != nil {
		return "possible", fmt.Sprintf("%s; state version %d waits because %v", reason, n.version(), err)
	}
	left := max(0, n.upgradeDelay()-n.upgradeTimer.Elapsed()).Round(time.Second)
	return "possible", fmt.Sprintf("%s until the cluster moves to state version %d, in %v", reason, n.version(), left)
}
