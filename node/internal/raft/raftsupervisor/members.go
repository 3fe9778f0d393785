package raftsupervisor

import (
	"context"
	"errors"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/node/internal/cluster/voters"
)

// changeTimeout bounds the wait for a configuration change to commit.
const changeTimeout = 5 * time.Second

// Change promotes, demotes or removes a member.
func (s *Supervisor) Change(ctx context.Context, c voters.Change) error {
	inst := s.Instance.Load()
	if inst == nil {
		return fsm.Errorf(fsm.CodeNoQuorum, "raft is not running")
	}
	inst.Transport.Unsubscribe(c.ID)
	switch id := raft.ServerID(c.ID); c.Kind {
	case fsm.MemberPromoted:
		addr := protocol.ServerAddress(c.ID, protocol.DirectoryOf(s.Servers(), c.ID))
		return s.awaitChange(ctx, inst, inst.Raft.AddVoter(id, addr, 0, s.stretched()))
	case fsm.MemberDemoted:
		return s.awaitChange(ctx, inst, inst.Raft.DemoteVoter(id, 0, s.stretched()))
	default:
		return s.awaitChange(ctx, inst, inst.Raft.RemoveServer(id, 0, s.stretched()))
	}
}

// Confirm commits an empty entry. That commits the latest configuration too, and
// shows which members respond now: only those that have the entry are caught up.
func (s *Supervisor) Confirm(ctx context.Context) error {
	inst := s.Instance.Load()
	if inst == nil {
		return fsm.Errorf(fsm.CodeNoQuorum, "raft is not running")
	}
	if err := s.awaitChange(ctx, inst, inst.Raft.Barrier(s.stretched())); err != nil {
		return fsm.Errorf(fsm.CodeNoQuorum, "the leader cannot commit: %v", err)
	}
	return nil
}

// AddLearner adds id as a learner unless it is already a member, and binds it to its data
// directory; see protocol.ServerAddress. fresh means that the node has no log. A fresh voter is
// demoted, because it no longer knows how it voted. record is called after a change has committed.
func (s *Supervisor) AddLearner(ctx context.Context, id, directory string, fresh bool, record func(voters.Change) error) error {
	inst, servers := s.Instance.Load(), s.Servers()
	if inst == nil {
		return fsm.Errorf(fsm.CodeNoQuorum, "raft is not running")
	}
	member, bound := protocol.IsMember(servers, id), protocol.DirectoryOf(servers, id)
	// Reasons are stored in the replicated state; do not reword them.
	if fresh && protocol.IsVoter(servers, id) {
		c := voters.Change{ID: id, Kind: fsm.MemberDemoted, Reason: "came back without its log"}
		if err := s.exclude(ctx, c, record); err != nil {
			return err
		}
	}
	switch {
	case member && !fresh:
		return protocol.CheckDirectory(id, bound, directory)
	case member && bound == directory:
		// Raft reports a configuration as soon as it is appended. Until it is committed,
		// peers that lack it may still count the node as a voter. The node must stay out
		// of their reach, so commit the configuration before admitting it.
		return s.Confirm(ctx)
	case member:
		// Raft could change the address in place, but that races with its replication.
		if err := s.Change(ctx, voters.Change{ID: id, Kind: fsm.MemberRemoved}); err != nil {
			return err
		}
	}
	inst.Transport.Unsubscribe(id)
	err := s.awaitChange(ctx, inst, inst.Raft.AddNonvoter(raft.ServerID(id), protocol.ServerAddress(id, directory), 0, s.stretched()))
	if err != nil || member {
		return err
	}
	return record(voters.Change{ID: id, Kind: fsm.MemberAdded, Reason: "joined"})
}

// Replace removes the member old, which no longer responds and whose address the new node by
// has taken, most likely after a wipe of the data directory. A member that is still alive
// elsewhere either responds, and is kept, or joins again.
func (s *Supervisor) Replace(ctx context.Context, old, by string, record func(voters.Change) error) error {
	inst := s.Instance.Load()
	if inst == nil || old == s.ID || !protocol.IsMember(s.Servers(), old) {
		return nil
	}
	if at, ok := inst.Transport.LastContact(old); ok && time.Since(at) < 2*s.stretched() {
		return fsm.Errorf(fsm.CodeNotReady, "node %s has the same address and responded recently", old)
	}
	c := voters.Change{ID: old, Kind: fsm.MemberRemoved, Reason: "silent, and node " + by + " has come up at its address"}
	return s.exclude(ctx, c, record)
}

// exclude demotes or removes a member that no longer responds. It first checks that a majority
// does, because a configuration that cannot commit may keep the voters from electing a leader.
func (s *Supervisor) exclude(ctx context.Context, c voters.Change, record func(voters.Change) error) error {
	if err := s.Confirm(ctx); err != nil {
		return err
	}
	if err := s.Change(ctx, c); err != nil {
		return err
	}
	return record(c)
}

// awaitChange waits for a configuration change or a barrier to commit.
func (s *Supervisor) awaitChange(ctx context.Context, inst *Instance, f raft.Future) error {
	ctx, cancel := context.WithTimeout(ctx, s.Latency.Stretch(changeTimeout))
	defer cancel()
	s.Changing.Store(true)
	defer inst.Transport.Flush()() // a learner is not caught up until it has the entry
	err := inst.Wait(ctx, f)
	switch {
	case err == nil:
		s.Confirmed.Store(f.(raft.IndexFuture).Index())
		s.Changing.Store(false)
		return nil
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrEnqueueTimeout), errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return fsm.Errorf(fsm.CodeNoQuorum, "membership change: %v", err)
	}
	return fsm.Errorf(fsm.CodeUncertain, "membership change: %v", err)
}
