package reconcile

import (
	"context"
	"errors"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/base/protocol"
	"github.com/miwnode/miwnode/node/internal/cluster/voters"
	"github.com/miwnode/miwnode/node/internal/core"
	"github.com/miwnode/miwnode/node/nodepb"
	"github.com/miwnode/miwnode/transport"
)

// RemoveMember is documented in package node.
func (n *Leader) RemoveMember(ctx context.Context, id string) error {
	err := n.CallLeaderWithRetry(ctx, protocol.MethodRemoveMember, &nodepb.RemoveMemberRequest{NodeId: id}, &nodepb.RemoveMemberReply{})
	if err != nil && fsm.CodeOf(err) == fsm.CodeInternal {
		return fsm.Errorf(fsm.CodeUncertain, "the leader did not respond: %v", err)
	}
	return err
}

// HandleLeave serves handOver on the leader.
func (n *Leader) HandleLeave(ctx context.Context, peer transport.Identity, q *nodepb.LeaveRequest) (*nodepb.LeaveReply, error) {
	id, reply, arrived := peer.NodeID, &nodepb.LeaveReply{}, time.Now()
	if q.DryRun {
		return reply, n.checkChange(ctx, func(s voters.Cluster) error { return s.CheckLeave(id) }, nil)
	}
	return reply, n.awaitMembers(ctx, func(r *Reconciler) error {
		rec := r.record(id)
		if peer.Boot < rec.boot {
			return fsm.Errorf(fsm.CodeWrongState, "node %s has been started again", id)
		}
		rec.boot = peer.Boot
		if !rec.Leaving || rec.Declined {
			rec.leavingSince = time.Now().Add(-time.Duration(q.WaitedMs) * time.Millisecond)
		}
		if d := (voters.Departure{Leaving: true, Remove: rec.Remove || q.Remove, Drained: rec.Drained || q.Drained}); d != rec.Departure {
			rec.Departure, rec.announcedAt = d, arrived
		}
		// A member is caught up only if it has the latest confirmation. Repeated requests share one, or
		// a slow successor would never catch up.
		return r.confirmSince(ctx, core.Latest(rec.announcedAt, arrived.Add(-n.Latency.ExtraForIO())))
	}, func(r *Reconciler, s voters.Cluster) bool {
		_, reply.Member = s.Member(id)
		reply.WaitingFor, reply.CostsQuorum = s.ExitWait(id), s.CostsQuorum(id)
		if reply.WaitingFor == "" {
			reply.WaitingFor = s.ReapedWait(id, n.View(), n.ClusterClock.Wall())
		}
		if rec := r.record(id); reply.WaitingFor == "" && q.Drained && peer.Boot >= rec.boot {
			rec.exited = true
		}
		return reply.WaitingFor == ""
	})
}

func (n *Leader) HandleRemoveMember(ctx context.Context, q *nodepb.RemoveMemberRequest) (*nodepb.RemoveMemberReply, error) {
	return &nodepb.RemoveMemberReply{}, n.checkChange(ctx,
		func(s voters.Cluster) error { return s.CheckRemoval(q.NodeId) },
		&voters.Change{ID: q.NodeId, Kind: fsm.MemberRemoved, Reason: "removed by an operator"})
}

// checkChange checks an operator's request against the members that respond now, and
// then makes the change, if any. A leader in a minority appends no configuration.
func (n *Leader) checkChange(ctx context.Context, check func(voters.Cluster) error, c *voters.Change) error {
	var result error
	err := n.awaitMembers(ctx, func(*Reconciler) error { return n.Raft.Confirm(ctx) }, func(r *Reconciler, s voters.Cluster) bool {
		// A member that responds but lacks the latest entry will have it, or time out.
		if s.Any(func(m voters.Member) bool { return m.Reachable && !m.CaughtUp && m.LaggingFor < s.FailAfter/2 }) {
			result = fsm.Errorf(fsm.CodeNotReady, "waiting for %s", voters.WaitVoters)
			return false
		}
		if result = check(s); result == nil && c != nil {
			result = r.apply(ctx, *c)
		}
		return true
	})
	if err != nil {
		return err
	}
	return result
}

// logOutages warns of voters that have failed. Raft cannot tell those from voters that are
// restarting, so its own messages about peers are logged at debug level.
func (r *Reconciler) logOutages(s voters.Cluster) {
	due, ended := r.outages.Update(s, time.Now())
	for _, o := range due {
		msg := "a voter is unavailable: check its process, network and disk, or run miwnode members remove if it is gone for good"
		switch {
		case o.Reachable:
			msg = "a voter is not catching up: check its log, network and disk"
		case o.Announced:
			msg = "a stopped voter has not come back: start it, or run miwnode members remove if it is gone for good"
		}
		var last error
		if run := r.n.Raft.Instance.Load(); run != nil {
			last = run.Transport.LastError(o.ID)
		}
		entry, _ := r.n.Book.Lookup(o.ID)
		r.n.Log.Warn(msg, "member", o.ID, "addr", entry.Addr, "for", time.Since(o.Since).Round(time.Second), "last_error", core.ErrText(last))
	}
	for _, id := range ended {
		r.n.Log.Info("member is available again", "member", id)
	}
}

// AwaitVoters retries settle until it succeeds or ctx is done.
func (n *Leader) AwaitVoters(ctx context.Context) (err error) {
	for err == nil && !n.Settle(ctx) {
		err = syncutil.Sleep(ctx, core.ReconcileInterval)
	}
	return err
}

// Settle waits for the leader's voter changes, after which this member can stand in for the next
// one that stops. It returns false if the leader does not respond, so an outage does not use up
// the wait.
func (n *Leader) Settle(ctx context.Context) bool {
	defer n.Life.SetSettlingFor("")
	for start := time.Now(); ; {
		reply, err := n.pollSettled(ctx)
		switch {
		case err != nil:
			return errors.Is(err, fsm.ErrInvalidArgument) // an older leader
		case reply.WaitingFor == "":
			return true
		case time.Since(start) <= core.SettleTimeouts*n.Cfg.Timing.RaftTimeout:
		case !reply.MustWait:
			n.Log.Warn("the voter changes for this node have not finished: check miwnode status before stopping another node", "waiting_for", reply.WaitingFor)
			return true
		default:
			if n.Life.SetSettlingFor(reply.WaitingFor); n.LogLimiter.Allow("settle") {
				n.Log.Warn("node is not ready until the cluster can tolerate a failure: check miwnode members", "waiting_for", reply.WaitingFor)
			}
		}
	}
}

// pollSettled returns what the leader is still waiting for.
func (n *Leader) pollSettled(ctx context.Context) (*nodepb.SettleReply, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*core.FailTimeouts*n.RaftTimeout())
	defer cancel()
	var reply nodepb.SettleReply
	if err := n.CallLeader(ctx, protocol.MethodSettle, &nodepb.SettleRequest{OnceKeys: n.Life.AwaitedOnces()}, &reply); err != nil {
		return nil, err
	}
	return &reply, n.Barrier(ctx) // so that Status shows the changes
}

// HandleSettle serves settle on the leader.
func (n *Leader) HandleSettle(ctx context.Context, peer transport.Identity, req *nodepb.SettleRequest) (*nodepb.SettleReply, error) {
	reply := &nodepb.SettleReply{}
	return reply, n.awaitMembers(ctx, func(r *Reconciler) error {
		if rec := r.record(peer.NodeID); peer.Boot >= rec.boot {
			rec.onceKeys, rec.readySince = req.OnceKeys, time.Time{}
		}
		return n.Raft.Confirm(ctx)
	}, func(_ *Reconciler, s voters.Cluster) bool {
		reply.WaitingFor, reply.MustWait = s.JoinWait(peer.NodeID), s.MustWait(peer.NodeID)
		return reply.WaitingFor == ""
	})
}
