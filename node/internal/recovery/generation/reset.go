package generation

import (
	"fmt"
	"time"

	"github.com/miwnode/miwnode/node/internal/base/datadir"
	"github.com/miwnode/miwnode/node/internal/base/lifecycle"
	"github.com/miwnode/miwnode/node/internal/base/protocol"
	"github.com/miwnode/miwnode/node/internal/recovery"
)

// Disposable reports whether the node may discard its state by itself. Without join addresses it
// would bootstrap a cluster of its own afterwards.
func (n *State) Disposable() bool { return n.Cfg.Ephemeral && len(n.Cfg.Join) > 0 }

// RestartEmpty stops the node, which starts again without its state.
func (n *State) RestartEmpty(why string) error {
	return n.Restart(recovery.MarkReset(n.DataDir, n.Cfg.Ephemeral), why)
}

// LeaveGeneration is restartEmpty for a disposable node that is to join another generation.
// winner is the cluster ID of that generation, if it is known.
func (n *State) LeaveGeneration(winner, why string) {
	if n.Cfg.AutoRecover == 0 || n.Standing() == lifecycle.Lost {
		_ = n.RestartEmpty(why) // the node stops either way
		return
	}
	err := n.Up.RecordFloor(winner)
	if err == nil {
		err = recovery.MarkReserve(n.DataDir)
	}
	_ = n.Restart(err, why)
}

// Restart stops the node with ErrRejoin, or with err if its next start could not be prepared.
func (n *State) Restart(err error, why string) error {
	if err != nil {
		err = fmt.Errorf("%w: %w", datadir.ErrStorage, err)
		n.Fail(err)
		return err
	}
	n.Fail(fmt.Errorf("%w: %s", ErrRejoin, why))
	return nil
}

// AwaitsRecovery reports whether an automatic recovery may need the node's state.
func (n *State) AwaitsRecovery() bool {
	return n.Cfg.AutoRecover > 0 && n.NoQuorum() || n.Promise() != nil
}

// HeldBack reports whether the node is a learner that a lone voter may have left without a vote, in
// case its rollout fails or while two other members are missing. If that voter is lost, the node may
// have the only copy of the state.
func (n *State) HeldBack() bool {
	return (n.Cfg.BootstrapExpect <= 1 || len(n.Life.AwaitedOnces()) > 0 || len(n.Raft.Servers()) >= 4) && n.Cfg.Voters > 1 && !n.HasLeft() &&
		len(n.Raft.Voters()) == 1 && protocol.IsLearner(n.Raft.Servers(), n.Ident.ID)
}

// MayHaveHolders reports whether work may be running under this cluster's leases, on this node
// or in a client.
func (n *State) MayHaveHolders() bool {
	f := n.Life.Facts()
	if _, serving := n.Raft.Serving(); serving || f.Member == nil || len(n.Sessions.Runs.List()) > 0 {
		return true
	}
	for s := range n.View().Sessions() {
		if s.Client && s.LeaseCount() > 0 && time.Since(f.MemberUntil) < s.TTL {
			return true
		}
	}
	return false
}
