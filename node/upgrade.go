package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/discovery"
	"github.com/miwnode/miwnode/node/internal/protocol"
	"github.com/miwnode/miwnode/node/nodepb"
)

// FinalizeUpgrade raises the cluster to the newest state version of this node without waiting for
// Config.UpgradeDelay. Releases that lack that version can then no longer run in the cluster. It
// returns nil if the cluster is already at that version.
//
// It changes nothing if it fails with fsm.ErrWrongState (a member runs an older release or does
// not respond) or fsm.ErrNoQuorum. With fsm.ErrUncertain the version may still be raised.
func (n *Node) FinalizeUpgrade(ctx context.Context) error {
	return n.requestVersion(ctx, n.version(), "an operator has finalized the upgrade")
}

// upgradeForCommand ends the upgrade delay if a command needs a version that waits for it.
func (n *Node) upgradeForCommand(ctx context.Context, needs uint32) error {
	if needs <= n.cfg.immediateVersion || needs > n.version() {
		return nil
	}
	err := n.requestVersion(ctx, needs, "a feature that needs it was used")
	if errors.Is(err, fsm.ErrUncertain) { // that concerns the version, not the command
		return fsm.Errorf(fsm.CodeNoQuorum, "the command was not sent, because state version %d is not confirmed: %v", needs, err)
	}
	return err
}

// requestVersion asks the leader to raise the state version, and waits for the local replica.
func (n *Node) requestVersion(ctx context.Context, version uint32, reason string) error {
	if n.View().Cluster().Version >= version {
		return nil
	}
	var reply nodepb.UpgradeReply
	err := n.callLeaderWithRetry(ctx, protocol.MethodUpgrade, &nodepb.UpgradeRequest{Version: version, Reason: reason}, &reply)
	if err != nil && fsm.CodeOf(err) != fsm.CodeInternal {
		return err
	}
	if err = cmp.Or(err, n.machine.Wait(ctx, reply.Revision)); err != nil {
		return fsm.Errorf(fsm.CodeUncertain, "miwnode status shows whether the state version was raised: %v", err)
	}
	return nil
}

func (n *Node) handleUpgrade(ctx context.Context, q *nodepb.UpgradeRequest) (*nodepb.UpgradeReply, error) {
	err := n.finalize(ctx, q.Version, 0, q.Reason)
	return &nodepb.UpgradeReply{Revision: n.View().Revision()}, err
}

// raiseVersion is the leader task that raises the state version when that is due.
func (n *Node) raiseVersion(ctx context.Context, _ uint64) error {
	for announced := false; n.View().Cluster().Version < n.version(); {
		changed, wait := n.members.changed(), upgradeInterval
		err := n.raiseImmediate(ctx)
		switch left := n.upgradeDelay() - n.upgradeTimer.Elapsed(); {
		case err != nil || n.upgradeBlocker() != nil:
		case left <= 0:
			err = n.finalize(ctx, n.version(), n.upgradeDelay(), "the upgrade delay has passed")
		case !announced && n.View().Cluster().Version < n.version():
			announced = true
			n.log.Info("a rollback is possible until the upgrade delay ends", "next_state_version", n.version(), "remaining", left.Round(time.Second))
		}
		switch {
		case errors.Is(err, fsm.ErrNoQuorum), errors.Is(err, fsm.ErrUncertain), errors.Is(err, fsm.ErrNotReady):
			wait = protocol.LeaderRetry
		case errors.Is(err, fsm.ErrWrongState):
			n.members.logLimited("upgrade", "upgrade not finalized; retrying", "err", err)
		case err != nil:
			return err
		}
		select {
		case <-time.After(wait):
		case <-changed:
		case <-ctx.Done():
			return nil
		}
	}
	<-ctx.Done()
	return nil
}

// raiseImmediate raises the state version as far as needs no delay, and as gossip reports that all
// members support, including learners.
func (n *Node) raiseImmediate(ctx context.Context) error {
	if err := n.members.changeLock.Acquire(ctx, 1); err != nil {
		return err
	}
	defer n.members.changeLock.Release(1)
	supported := min(n.version(), n.cfg.immediateVersion)
	for _, peer := range n.members.peers() {
		supported = min(supported, peer.Meta.Version)
	}
	return n.setVersion(ctx, supported, "every member supports it")
}

// finalize raises the state version on the leader, unless a member has seen an older release within
// delay. It asks each member itself, because gossip may not know yet that one was rolled back.
func (n *Node) finalize(ctx context.Context, version uint32, delay time.Duration, reason string) error {
	if _, ok := n.raft.Serving(); !ok {
		return protocol.NotLeaderError()
	}
	if n.View().Cluster().Version >= version {
		return nil
	}
	asked := n.raft.Servers()
	if err := cmp.Or(syncutil.Each(asked, func(s raft.Server) error { return n.confirmVersion(ctx, string(s.ID), version) })...); err != nil {
		return fsm.Errorf(fsm.CodeWrongState, "the cluster cannot move to state version %d: %v", version, err)
	}
	return n.withMembers(ctx, func(*reconciler) error {
		if !slices.Equal(asked, n.raft.Servers()) {
			return fsm.Errorf(fsm.CodeNotReady, "the members have changed")
		}
		if n.upgradeTimer.Elapsed() < delay {
			return nil
		}
		// If the caller gives up, no older node may be admitted while the entry can still commit.
		return n.setVersion(context.WithoutCancel(ctx), version, reason)
	})
}

// confirmVersion returns nil if a member responds that it supports version. It also exchanges the
// times of the two upgrade timers.
func (n *Node) confirmVersion(ctx context.Context, id string, version uint32) error {
	peer := n.queryMember(ctx, id, n.latency.Stretch(discovery.Timeout))
	if peer == nil || peer.ClusterId != n.ident.ClusterID() {
		return silentMemberError(id)
	}
	n.mergeUpgradeTimer(peer)
	if peer.MaxVersion < version {
		return fmt.Errorf("node %s runs an older release: upgrade it first", id)
	}
	return nil
}

// setVersion commits a state version if it is newer than the cluster's. The caller holds changeLock.
func (n *Node) setVersion(ctx context.Context, version uint32, reason string) error {
	current := n.View().Cluster().Version
	if version <= current {
		return nil
	}
	if err := n.record(ctx, &fsm.SetVersion{Version: version}); err != nil {
		return err
	}
	n.log.Info("state version raised", "from", current, "to", version, "why", reason)
	return nil
}

// initialVersion returns the state version of a new cluster.
func (n *Node) initialVersion() uint32 {
	p := n.members.commitments.Get()
	if p.ClusterID != n.ident.ClusterID() {
		return 1 // raised once all members have reported their versions
	}
	version := min(n.version(), max(1, p.Version))
	if n.upgradeDelay() > 0 {
		return min(version, n.cfg.immediateVersion)
	}
	return version
}

// version returns the newest state version that this node can apply.
func (n *Node) version() uint32 { return cmp.Or(n.cfg.hooks.Version, fsm.Version) }
