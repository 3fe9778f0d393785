package upgrade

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
	"github.com/miwnode/miwnode/node/internal/base/protocol"
	"github.com/miwnode/miwnode/node/internal/cluster/discovery"
	"github.com/miwnode/miwnode/node/internal/cluster/reconcile"
	"github.com/miwnode/miwnode/node/internal/core"
	"github.com/miwnode/miwnode/node/nodepb"
)

// Upgrader is the part of a node that this package owns.
type Upgrader struct {
	*core.Core
	Discovery *discovery.Members
	Reconcile *reconcile.Leader

	UpgradeTimer Timer
}

// FinalizeUpgrade is documented in package node.
func (n *Upgrader) FinalizeUpgrade(ctx context.Context) error {
	return n.requestVersion(ctx, n.Version(), "an operator has finalized the upgrade")
}

// UpgradeForCommand ends the upgrade delay if a command needs a version that waits for it.
func (n *Upgrader) UpgradeForCommand(ctx context.Context, needs uint32) error {
	if needs <= n.Cfg.ImmediateVersion || needs > n.Version() {
		return nil
	}
	err := n.requestVersion(ctx, needs, "a feature that needs it was used")
	if errors.Is(err, fsm.ErrUncertain) { // that concerns the version, not the command
		return fsm.Errorf(fsm.CodeNoQuorum, "the command was not sent, because state version %d is not confirmed: %v", needs, err)
	}
	return err
}

// requestVersion asks the leader to raise the state version, and waits for the local replica.
func (n *Upgrader) requestVersion(ctx context.Context, version uint32, reason string) error {
	if n.View().Cluster().Version >= version {
		return nil
	}
	var reply nodepb.UpgradeReply
	err := n.CallLeaderWithRetry(ctx, protocol.MethodUpgrade, &nodepb.UpgradeRequest{Version: version, Reason: reason}, &reply)
	if err != nil && fsm.CodeOf(err) != fsm.CodeInternal {
		return err
	}
	if err = cmp.Or(err, n.Machine.Wait(ctx, reply.Revision)); err != nil {
		return fsm.Errorf(fsm.CodeUncertain, "miwnode status shows whether the state version was raised: %v", err)
	}
	return nil
}

func (n *Upgrader) HandleUpgrade(ctx context.Context, q *nodepb.UpgradeRequest) (*nodepb.UpgradeReply, error) {
	err := n.finalize(ctx, q.Version, 0, q.Reason)
	return &nodepb.UpgradeReply{Revision: n.View().Revision()}, err
}

// RaiseVersion is the leader task that raises the state version when that is due.
func (n *Upgrader) RaiseVersion(ctx context.Context, _ uint64) error {
	for announced := false; n.View().Cluster().Version < n.Version(); {
		changed, wait := n.Discovery.Changed(), upgradeInterval
		err := n.RaiseImmediate(ctx)
		switch left := n.UpgradeDelay() - n.UpgradeTimer.Elapsed(); {
		case err != nil || n.UpgradeBlocker() != nil:
		case left <= 0:
			err = n.finalize(ctx, n.Version(), n.UpgradeDelay(), "the upgrade delay has passed")
		case !announced && n.View().Cluster().Version < n.Version():
			announced = true
			n.Log.Info("a rollback is possible until the upgrade delay ends", "next_state_version", n.Version(), "remaining", left.Round(time.Second))
		}
		switch {
		case errors.Is(err, fsm.ErrNoQuorum), errors.Is(err, fsm.ErrUncertain), errors.Is(err, fsm.ErrNotReady):
			wait = protocol.LeaderRetry
		case errors.Is(err, fsm.ErrWrongState):
			n.LogLimited("upgrade", "upgrade not finalized; retrying", "err", err)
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

// RaiseImmediate raises the state version as far as needs no delay, and as gossip reports that all
// members support, including learners.
func (n *Upgrader) RaiseImmediate(ctx context.Context) error {
	if err := n.Reconcile.ChangeLock.Acquire(ctx, 1); err != nil {
		return err
	}
	defer n.Reconcile.ChangeLock.Release(1)
	supported := min(n.Version(), n.Cfg.ImmediateVersion)
	for _, peer := range n.Discovery.Peers() {
		supported = min(supported, peer.Meta.Version)
	}
	return n.setVersion(ctx, supported, "every member supports it")
}

// finalize raises the state version on the leader, unless a member has seen an older release within
// delay. It asks each member itself, because gossip may not know yet that one was rolled back.
func (n *Upgrader) finalize(ctx context.Context, version uint32, delay time.Duration, reason string) error {
	if _, ok := n.Raft.Serving(); !ok {
		return protocol.NotLeaderError()
	}
	if n.View().Cluster().Version >= version {
		return nil
	}
	asked := n.Raft.Servers()
	if err := cmp.Or(syncutil.Each(asked, func(s raft.Server) error { return n.confirmVersion(ctx, string(s.ID), version) })...); err != nil {
		return fsm.Errorf(fsm.CodeWrongState, "the cluster cannot move to state version %d: %v", version, err)
	}
	return n.Reconcile.WithMembers(ctx, func(*reconcile.Reconciler) error {
		if !slices.Equal(asked, n.Raft.Servers()) {
			return fsm.Errorf(fsm.CodeNotReady, "the members have changed")
		}
		if n.UpgradeTimer.Elapsed() < delay {
			return nil
		}
		// If the caller gives up, no older node may be admitted while the entry can still commit.
		return n.setVersion(context.WithoutCancel(ctx), version, reason)
	})
}

// confirmVersion returns nil if a member responds that it supports version. It also exchanges the
// times of the two upgrade timers.
func (n *Upgrader) confirmVersion(ctx context.Context, id string, version uint32) error {
	peer := n.Discovery.QueryMember(ctx, id, n.Latency.Stretch(discovery.Timeout))
	if peer == nil || peer.ClusterId != n.Ident.ClusterID() {
		return silentMemberError(id)
	}
	n.MergeUpgradeTimer(peer)
	if peer.MaxVersion < version {
		return fmt.Errorf("node %s runs an older release: upgrade it first", id)
	}
	return nil
}

// setVersion commits a state version if it is newer than the cluster's. The caller holds changeLock.
func (n *Upgrader) setVersion(ctx context.Context, version uint32, reason string) error {
	current := n.View().Cluster().Version
	if version <= current {
		return nil
	}
	if err := n.Record(ctx, &fsm.SetVersion{Version: version}); err != nil {
		return err
	}
	n.Log.Info("state version raised", "from", current, "to", version, "why", reason)
	return nil
}
