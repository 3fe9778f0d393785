package reconcile

import (
	"context"
	"errors"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/node/internal/cluster/voters"
	"github.com/miwnode/miwnode/node/internal/core"
	"github.com/miwnode/miwnode/transport"
)

var errRemoved = errors.New("the member was removed")

// HandleLeave records that the caller is shutting down, and responds with what its exit still
// waits for. It reports a removal at once: this leader may be about to stop, and a removed node does not
// learn of the next one.
func (r *Reconciler) HandleLeave(ctx context.Context, peer transport.Identity, q *nodepb.LeaveRequest) (*nodepb.LeaveReply, error) {
	id, reply, arrived := peer.NodeID, &nodepb.LeaveReply{}, time.Now()
	if q.DryRun {
		return reply, r.checkChange(ctx, func(s voters.Cluster) error { return s.CheckLeave(id) }, nil)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	err := r.awaitMembers(ctx, func(t *termState) error {
		rec := t.record(id)
		if peer.Boot < rec.boot {
			return fsm.Errorf(fsm.CodeWrongState, "node %s has been started again", id)
		}
		rec.boot = peer.Boot
		if q.Drained {
			rec.onRemoved = func() { cancel(errRemoved) }
			// A member that was allowed to exit asks again if it has stayed for its peers. It waits for the
			// response, so it counts again: the changes that it waits for may need it for their quorum.
			rec.exited = false
		}
		if !rec.Leaving || rec.Declined {
			rec.leavingSince = time.Now().Add(-time.Duration(q.WaitedMs) * time.Millisecond)
		}
		if d := (voters.Departure{Leaving: true, Remove: rec.Remove || q.Remove, Drained: rec.Drained || q.Drained}); d != rec.Departure {
			rec.Departure, rec.announcedAt = d, arrived
		}
		// A member is caught up only if it has the latest confirmation. Repeated requests share one, or
		// a slow successor would never catch up.
		return t.confirmSince(ctx, core.Latest(rec.announcedAt, arrived.Add(-r.Latency.ExtraForIO())))
	}, func(t *termState, s voters.Cluster) bool {
		_, reply.Member = s.Member(id)
		reply.WaitingFor, reply.CostsQuorum = s.ExitWait(id), s.CostsQuorum(id)
		if reply.WaitingFor == "" {
			reply.WaitingFor = s.ReapedWait(id, r.View(), r.ClusterClock.Wall())
		}
		if rec := t.record(id); reply.WaitingFor == "" && q.Drained && peer.Boot >= rec.boot {
			rec.exited = true
		}
		return reply.WaitingFor == ""
	})
	if errors.Is(context.Cause(ctx), errRemoved) {
		return &nodepb.LeaveReply{}, nil
	}
	return reply, err
}

// RemoveMember asks the leader to remove a member that is gone.
func (r *Reconciler) RemoveMember(ctx context.Context, id string) error {
	err := r.CallLeaderWithRetry(ctx, protocol.MethodRemoveMember, &nodepb.RemoveMemberRequest{NodeId: id}, &nodepb.RemoveMemberReply{})
	if err != nil && fsm.CodeOf(err) == fsm.CodeInternal {
		return fsm.Errorf(fsm.CodeUncertain, "the leader did not respond: %v", err)
	}
	return err
}

// HandleRemoveMember serves RemoveMember on the leader.
func (r *Reconciler) HandleRemoveMember(ctx context.Context, q *nodepb.RemoveMemberRequest) (*nodepb.RemoveMemberReply, error) {
	return &nodepb.RemoveMemberReply{}, r.checkChange(ctx,
		func(s voters.Cluster) error { return s.CheckRemoval(q.NodeId) },
		&voters.Change{ID: q.NodeId, Kind: fsm.MemberRemoved, Reason: "removed by an operator"})
}

// checkChange checks an operator's request against the members that respond now, and
// then makes the change, if any. A leader in a minority appends no configuration.
func (r *Reconciler) checkChange(ctx context.Context, check func(voters.Cluster) error, c *voters.Change) error {
	var result error
	err := r.awaitMembers(ctx, func(*termState) error { return r.Raft.Confirm(ctx) }, func(t *termState, s voters.Cluster) bool {
		// A member that responds but lacks the latest entry will have it, or time out.
		if s.Any(func(m voters.Member) bool { return m.Reachable && !m.CaughtUp && m.LaggingFor < s.FailAfter/2 }) {
			result = fsm.Errorf(fsm.CodeNotReady, "waiting for %s", voters.WaitVoters)
			return false
		}
		if result = check(s); result == nil && c != nil {
			result = t.apply(ctx, *c)
		}
		return true
	})
	if err != nil {
		return err
	}
	return result
}
