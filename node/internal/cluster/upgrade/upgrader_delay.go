package upgrade

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/miwnode/miwnode/node/nodepb"
)

// upgradeInterval is how often a node checks a pending upgrade if the members do not change.
const upgradeInterval = 5 * time.Second

// UpgradeDelay returns Config.UpgradeDelay, at the precision with which members exchange times.
func (n *Upgrader) UpgradeDelay() time.Duration { return n.Cfg.UpgradeDelay.Truncate(time.Millisecond) }

func (n *Upgrader) UpgradeStart() Start {
	return Start{ClusterID: n.Ident.ClusterID(), Boot: n.Ident.Boot(), Version: n.Version()}
}

// RunUpgradeTimer keeps the upgrade timer running while no member is older than this node, and saves
// it once a minute, until the cluster is at the node's version.
func (n *Upgrader) RunUpgradeTimer(ctx context.Context) error {
	for saved := time.Duration(0); n.View().Cluster().Version < n.Version(); {
		changed := n.Discovery.Changed()
		if n.olderMember() != "" {
			n.UpgradeTimer.Stop()
		} else if n.Ident.ClusterID() != "" {
			n.UpgradeTimer.Start(0)
		}
		if elapsed := n.UpgradeTimer.Elapsed().Truncate(time.Minute); elapsed != saved {
			if err := Save(n.DataDir, n.UpgradeStart(), elapsed); err != nil {
				n.LogLimited("upgrade timer", "cannot save the progress of the upgrade delay; retrying", "err", err)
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

// MergeUpgradeTimer limits the upgrade timer to that of another member. An older node restarts it
// even if it has not joined yet.
func (n *Upgrader) MergeUpgradeTimer(p *nodepb.Peer) {
	if p.ClusterId != "" && p.ClusterId == n.Ident.ClusterID() || p.ClusterId == "" && p.MaxVersion < n.Version() {
		n.UpgradeTimer.Limit(n.UpgradeElapsedOf(p))
	}
}

// UpgradeElapsedOf returns the time of a peer's upgrade timer, or 0 if the peer is older.
func (n *Upgrader) UpgradeElapsedOf(p *nodepb.Peer) time.Duration {
	if p.MaxVersion < n.Version() {
		return 0
	}
	return time.Duration(p.UpgradeElapsedMs) * time.Millisecond
}

// olderMember returns the lowest ID among the members that last ran an older release, or "".
func (n *Upgrader) olderMember() (first string) {
	for id, peer := range n.Discovery.Peers() {
		if v := peer.Meta.Version; v != 0 && v < n.Version() && (first == "" || id < first) {
			first = id
		}
	}
	return first
}

// UpgradeBlocker names a member that appears to prevent the upgrade, or returns nil.
func (n *Upgrader) UpgradeBlocker() error {
	peers := n.Discovery.Peers()
	for _, id := range slices.Sorted(maps.Keys(peers)) {
		if peers[id].State != "alive" && !n.Responsive(id) {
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
