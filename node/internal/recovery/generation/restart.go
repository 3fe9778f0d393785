package generation

import (
	"errors"
	"fmt"
	"time"

	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/node/internal/base/datadir"
	"github.com/miwnode/miwnode/node/internal/base/lifecycle"
	"github.com/miwnode/miwnode/node/internal/recovery"
)

// ErrRejoin is wrapped by the error that stops a node which must be started again.
var ErrRejoin = errors.New("the node must restart to join a cluster")

// Disposable reports whether the node may discard its state by itself. Without join addresses it
// would bootstrap a cluster of its own afterwards.
func (t *Tracker) Disposable() bool { return t.Cfg.Ephemeral && len(t.Cfg.Join) > 0 }

// RestartEmpty stops the node, which starts again without its state.
func (t *Tracker) RestartEmpty(why string) error {
	return t.Restart(recovery.MarkReset(t.DataDir, t.Cfg.Ephemeral), why)
}

// LeaveGeneration is RestartEmpty for a disposable node that is to join another generation.
// winner is the cluster ID of that generation, if it is known.
func (t *Tracker) LeaveGeneration(winner, why string) {
	if t.Cfg.AutoRecover == 0 || t.Standing() == lifecycle.Lost {
		_ = t.RestartEmpty(why) // the node stops either way
		return
	}
	err := t.callbacks.RecordFloor(winner)
	if err == nil {
		err = recovery.MarkReserve(t.DataDir)
	}
	_ = t.Restart(err, why)
}

// Restart stops the node with ErrRejoin, or with err if its next start could not be prepared.
func (t *Tracker) Restart(err error, why string) error {
	if err != nil {
		err = fmt.Errorf("%w: %w", datadir.ErrStorage, err)
		t.Fail(err)
		return err
	}
	t.Fail(fmt.Errorf("%w: %s", ErrRejoin, why))
	return nil
}

// AwaitsRecovery reports whether an automatic recovery may need the node's state.
func (t *Tracker) AwaitsRecovery() bool {
	return t.Cfg.AutoRecover > 0 && t.NoQuorum() || t.Promise() != nil
}

// HeldBack reports whether the node is a learner that a lone voter may have left without a vote, in
// case its rollout fails or while two other members are missing. If that voter is lost, the node may
// have the only copy of the state.
func (t *Tracker) HeldBack() bool {
	// A promotion can be delayed in a service of one replica, while a Once is pending, or while two
	// other members are missing, which takes a cluster of at least four.
	mayBeDelayed := t.Cfg.BootstrapExpect <= 1 || len(t.Life.AwaitedOnces()) > 0 || len(t.Raft.Servers()) >= 4
	if !mayBeDelayed {
		return false
	}
	mayGetVote := t.Cfg.Voters > 1 && !t.HasLeft()
	return mayGetVote && len(t.Raft.Voters()) == 1 && protocol.IsLearner(t.Raft.Servers(), t.Ident.ID)
}

// MayHaveHolders reports whether work may be running under this cluster's leases, on this node
// or in a client.
func (t *Tracker) MayHaveHolders() bool {
	f := t.Life.Facts()
	if _, serving := t.Raft.Serving(); serving || f.Member == nil || len(t.Sessions.Holder.Runs.List()) > 0 {
		return true
	}
	for s := range t.View().Sessions() {
		if s.Client && s.LeaseCount() > 0 && time.Since(f.MemberUntil) < s.TTL {
			return true
		}
	}
	return false
}
