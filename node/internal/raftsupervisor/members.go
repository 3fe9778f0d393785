package raftsupervisor

import (
	"context"
	"errors"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node/internal/consensus"
	"github.com/miwnode/miwnode/node/internal/voters"
)

// changeTimeout bounds the wait for a configuration change to commit.
const changeTimeout = 5 * time.Second

// Change adds, promotes, demotes or removes a member.
func (h *Supervisor) Change(ctx context.Context, c voters.Change) error {
	run := h.Instance.Load()
	if run == nil {
		return fsm.Errorf(fsm.CodeNoQuorum, "raft is not running")
	}
	switch id := raft.ServerID(c.ID); c.Kind {
	case fsm.MemberAdded:
		return h.configured(ctx, run, run.Raft.AddNonvoter(id, raft.ServerAddress(id), 0, h.Timeout))
	case fsm.MemberPromoted:
		return h.configured(ctx, run, run.Raft.AddVoter(id, raft.ServerAddress(id), 0, h.Timeout))
	case fsm.MemberDemoted:
		return h.configured(ctx, run, run.Raft.DemoteVoter(id, 0, h.Timeout))
	default:
		return h.configured(ctx, run, run.Raft.RemoveServer(id, 0, h.Timeout))
	}
}

// Confirm commits an empty entry. That commits the latest configuration too, and
// shows which members respond now: only those that have the entry are caught up.
func (h *Supervisor) Confirm(ctx context.Context) error {
	run := h.Instance.Load()
	if run == nil {
		return fsm.Errorf(fsm.CodeNoQuorum, "raft is not running")
	}
	if err := h.configured(ctx, run, run.Raft.Barrier(h.Timeout)); err != nil {
		return fsm.Errorf(fsm.CodeNoQuorum, "the leader cannot commit: %v", err)
	}
	return nil
}

// AddLearner makes id a learner unless it is a member already. A member whose
// log is gone loses its vote first: it has forgotten whom it voted for.
func (h *Supervisor) AddLearner(ctx context.Context, id string, fresh bool, record func(voters.Change) error) error {
	c := voters.Change{ID: id, Kind: fsm.MemberAdded, Reason: "joined"}
	switch servers := h.Servers(); {
	case !consensus.IsMember(servers, id):
	case !fresh:
		return nil
	case consensus.IsVoter(servers, id):
		c.Kind, c.Reason = fsm.MemberDemoted, "came back without its log"
	default:
		// Raft shows a configuration from its appending on. Until it is committed the
		// node is a voter to those who lack it, and must stay out of their reach.
		return h.Confirm(ctx)
	}
	if err := h.Change(ctx, c); err != nil {
		return err
	}
	return record(c)
}

// Replace removes a member that does not answer any more and at whose address
// another, new one has come up: a wiped folder, most likely. A member that is
// still alive elsewhere answers, or else asks to be taken in again.
func (h *Supervisor) Replace(ctx context.Context, old, by string, record func(voters.Change) error) error {
	run := h.Instance.Load()
	if run == nil || old == h.ID || !consensus.IsMember(h.Servers(), old) {
		return nil
	}
	if at, ok := run.Transport.LastContact(old); ok && time.Since(at) < 2*h.Timeout {
		return fsm.Errorf(fsm.CodeNotReady, "node %s was last heard of at the same address, a moment ago", old)
	}
	c := voters.Change{ID: old, Kind: fsm.MemberRemoved, Reason: "silent, and node " + by + " has come up at its address"}
	if err := h.Change(ctx, c); err != nil {
		return err
	}
	return record(c)
}

// configured waits for a change of the configuration, or a barrier, to commit.
func (h *Supervisor) configured(ctx context.Context, run *Instance, f raft.Future) error {
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	h.Changing.Store(true)
	err := run.Wait(ctx, f)
	switch {
	case err == nil:
		h.Confirmed.Store(f.(raft.IndexFuture).Index())
		h.Changing.Store(false)
		return nil
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrEnqueueTimeout), errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return fsm.Errorf(fsm.CodeNoQuorum, "change of members: %v", err)
	}
	return fsm.Errorf(fsm.CodeUncertain, "change of members: %v", err)
}
