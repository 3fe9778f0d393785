package node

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

// change adds, promotes, demotes or removes a member.
func (h *raftHost) change(ctx context.Context, c voters.Change) error {
	run := h.run.Load()
	if run == nil {
		return fsm.Errorf(fsm.CodeNoQuorum, "raft is not running")
	}
	switch id := raft.ServerID(c.ID); c.Kind {
	case fsm.MemberAdded:
		return h.configured(ctx, run, run.raft.AddNonvoter(id, raft.ServerAddress(id), 0, h.timeout))
	case fsm.MemberPromoted:
		return h.configured(ctx, run, run.raft.AddVoter(id, raft.ServerAddress(id), 0, h.timeout))
	case fsm.MemberDemoted:
		return h.configured(ctx, run, run.raft.DemoteVoter(id, 0, h.timeout))
	default:
		return h.configured(ctx, run, run.raft.RemoveServer(id, 0, h.timeout))
	}
}

// confirm commits an empty entry. That commits the latest configuration too, and
// shows which members respond now: only those that have the entry are caught up.
func (h *raftHost) confirm(ctx context.Context) error {
	run := h.run.Load()
	if run == nil {
		return fsm.Errorf(fsm.CodeNoQuorum, "raft is not running")
	}
	if err := h.configured(ctx, run, run.raft.Barrier(h.timeout)); err != nil {
		return fsm.Errorf(fsm.CodeNoQuorum, "the leader cannot commit: %v", err)
	}
	return nil
}

// addLearner makes id a learner unless it is a member already. A member whose
// log is gone loses its vote first: it has forgotten whom it voted for.
func (h *raftHost) addLearner(ctx context.Context, id string, fresh bool, record func(voters.Change) error) error {
	c := voters.Change{ID: id, Kind: fsm.MemberAdded, Reason: "joined"}
	switch servers := h.servers(); {
	case !consensus.IsMember(servers, id):
	case !fresh:
		return nil
	case consensus.IsVoter(servers, id):
		c.Kind, c.Reason = fsm.MemberDemoted, "came back without its log"
	default:
		// Raft shows a configuration from its appending on. Until it is committed the
		// node is a voter to those who lack it, and must stay out of their reach.
		return h.confirm(ctx)
	}
	if err := h.change(ctx, c); err != nil {
		return err
	}
	return record(c)
}

// replace removes a member that does not answer any more and at whose address
// another, new one has come up: a wiped folder, most likely. A member that is
// still alive elsewhere answers, or else asks to be taken in again.
func (h *raftHost) replace(ctx context.Context, old, by string, record func(voters.Change) error) error {
	run := h.run.Load()
	if run == nil || old == h.id || !consensus.IsMember(h.servers(), old) {
		return nil
	}
	if at, ok := run.peers.LastContact(old); ok && time.Since(at) < 2*h.timeout {
		return fsm.Errorf(fsm.CodeNotReady, "node %s was last heard of at the same address, a moment ago", old)
	}
	c := voters.Change{ID: old, Kind: fsm.MemberRemoved, Reason: "silent, and node " + by + " has come up at its address"}
	if err := h.change(ctx, c); err != nil {
		return err
	}
	return record(c)
}

// configured waits for a change of the configuration, or a barrier, to commit.
func (h *raftHost) configured(ctx context.Context, run *raftRun, f raft.Future) error {
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	h.changing.Store(true)
	err := run.wait(ctx, f)
	switch {
	case err == nil:
		h.confirmed.Store(f.(raft.IndexFuture).Index())
		h.changing.Store(false)
		return nil
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrEnqueueTimeout), errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return fsm.Errorf(fsm.CodeNoQuorum, "change of members: %v", err)
	}
	return fsm.Errorf(fsm.CodeUncertain, "change of members: %v", err)
}
