package node

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node/internal/autorecover"
	"github.com/miwnode/miwnode/node/internal/datadir"
	"github.com/miwnode/miwnode/node/internal/lifecycle"
	"github.com/miwnode/miwnode/node/internal/protocol"
	"github.com/miwnode/miwnode/node/internal/recovery"
	"github.com/miwnode/miwnode/node/internal/rivals"
	"github.com/miwnode/miwnode/node/nodepb"
)

// Rejoin makes a node whose cluster has lost to a rival join the winner. Run returns ErrRejoin
// once the node's work has stopped and the leases of its clients have ended. The next start on the
// data directory moves the node's state to a subdirectory.
//
// Rejoin fails with fsm.ErrWrongState on any other node, and on one without Config.Join.
func (n *Node) Rejoin() error {
	switch {
	case n.standing() != lifecycle.Lost:
		return fsm.Errorf(fsm.CodeWrongState, "the cluster of node %s has not lost to a rival, so the node keeps its data: miwnode status shows its state", n.ident.ID)
	case len(n.cfg.Join) == 0:
		return fsm.Errorf(fsm.CodeWrongState, "node %s has no join addresses, and would bootstrap another cluster: restart it with --join first", n.ident.ID)
	}
	if !n.mayHaveHolders() {
		return n.restartEmpty("an operator has asked for it")
	}
	n.rivals.rejoin.Store(true) // a starting winner waits for those holders only while this node reports them
	return nil
}

// disposable reports whether the node may discard its state by itself. Without join addresses it
// would bootstrap a cluster of its own afterwards.
func (n *Node) disposable() bool { return n.cfg.Ephemeral && len(n.cfg.Join) > 0 }

// restartEmpty stops the node, which starts again without its state.
func (n *Node) restartEmpty(why string) error {
	return n.restart(recovery.MarkReset(n.dataDir, n.cfg.Ephemeral), why)
}

// leaveGeneration is restartEmpty for a disposable node that is to join another generation.
// winner is the cluster ID of that generation, if it is known.
func (n *Node) leaveGeneration(winner, why string) {
	if n.cfg.AutoRecover == 0 || n.standing() == lifecycle.Lost {
		_ = n.restartEmpty(why) // the node stops either way
		return
	}
	err := n.recovery.observed.Update(func(o *autorecover.Observed) {
		o.SeenFloor = max(o.SeenFloor, recovery.Floor(winner), recovery.Floor(n.ident.ClusterID()))
	})
	if err == nil {
		err = recovery.MarkReserve(n.dataDir)
	}
	_ = n.restart(err, why)
}

// restart stops the node with ErrRejoin, or with err if its next start could not be prepared.
func (n *Node) restart(err error, why string) error {
	if err != nil {
		err = fmt.Errorf("%w: %w", ErrStorage, err)
		n.fail(err)
		return err
	}
	n.fail(fmt.Errorf("%w: %s", ErrRejoin, why))
	return nil
}

// resetIfOrphaned restarts an ephemeral learner whose voters are all gone. It could never get a
// leader again, and would keep new replicas from bootstrapping. It has no vote, so the cluster
// loses nothing if the voters are only hidden.
func (n *Node) resetIfOrphaned(ctx context.Context) {
	orphaned := func() bool {
		return n.disposable() && !n.awaitsRecovery() && n.noQuorum() && !protocol.IsVoter(n.raft.Servers(), n.ident.ID) && !n.heldBack() && !n.mayHaveHolders()
	}
	if !orphaned() {
		return
	}
	p := n.members.pollAll(ctx)
	voter := func(peer *nodepb.Peer) bool { return peer.ClusterId == n.ident.ClusterID() && !peer.NonVoter }
	if p.Complete() && !slices.ContainsFunc(p.Peers, voter) && orphaned() && ctx.Err() == nil {
		if n.rivals.withLog(&rivals.State{}).HasState {
			lost := recovery.LostRecord{Format: datadir.Format, ClusterID: n.ident.ClusterID(), HadState: true}
			if err := n.dataDir.Write(recovery.LostFile, lost); err != nil {
				n.fail(fmt.Errorf("%w: %w", ErrStorage, err))
				return
			}
		}
		_ = n.restartEmpty("no voter of its cluster is left at the join addresses") // the node stops either way
	}
}

// awaitsRecovery reports whether an automatic recovery may need the node's state.
func (n *Node) awaitsRecovery() bool {
	return n.cfg.AutoRecover > 0 && n.noQuorum() || n.recovery.promise() != nil
}

// heldBack reports whether the node is a learner that a lone voter may have left without a vote, in
// case its rollout fails or while two other members are missing. If that voter is lost, the node may
// have the only copy of the state.
func (n *Node) heldBack() bool {
	return (n.cfg.BootstrapExpect <= 1 || len(n.life.AwaitedOnces()) > 0 || len(n.raft.Servers()) >= 4) && n.cfg.Voters > 1 && !n.hasLeft() &&
		len(n.raft.Voters()) == 1 && protocol.IsLearner(n.raft.Servers(), n.ident.ID)
}

// mayHaveHolders reports whether work may be running under this cluster's leases, on this node
// or in a client.
func (n *Node) mayHaveHolders() bool {
	f := n.life.Facts()
	if _, serving := n.raft.Serving(); serving || f.Member == nil || len(n.Runs()) > 0 {
		return true
	}
	for s := range n.View().Sessions() {
		if s.Client && s.LeaseCount() > 0 && time.Since(f.MemberUntil) < s.TTL {
			return true
		}
	}
	return false
}
