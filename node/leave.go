package node

import (
	"context"
	"errors"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/datadir"
	"github.com/miwnode/miwnode/node/internal/lifecycle"
	"github.com/miwnode/miwnode/node/internal/protocol"
	"github.com/miwnode/miwnode/node/internal/recovery"
	"github.com/miwnode/miwnode/node/internal/voters"
	"github.com/miwnode/miwnode/node/nodepb"
	"github.com/miwnode/miwnode/transport"
)

// Limits of a leaving node's wait for the leader, in raft timeouts. They grow in a slow cluster,
// where moving leadership and a vote takes dozens of round trips.
const (
	handOverTimeouts       = 20
	electionTimeouts       = 5  // while there is no leader
	ephemeralVoterTimeouts = 60 // with or without a leader
)

// Leave drains the node, removes it from the cluster and stops it: Run returns nil.
// Leave returns nil once the removal has committed. A later start on the same data
// directory joins again. Within ten minutes, as when a supervisor restarts it, the node joins
// without a vote, and is removed again when it stops.
//
// It changes nothing if it fails with fsm.ErrWrongState (the node is the last one,
// the quorum depends on it, or some members run an older version) or
// fsm.ErrNoQuorum. With fsm.ErrUncertain the node stops but may still be a member.
func (n *Node) Leave(ctx context.Context) error {
	err := n.callLeaderWithRetry(ctx, protocol.MethodLeave, &nodepb.LeaveRequest{Remove: true, DryRun: true}, &nodepb.LeaveReply{})
	if err != nil {
		return err
	}
	if err := n.dataDir.Write(leftFile, leftRecord{Format: datadir.Format, ClusterID: n.ident.ClusterID(), At: n.clock.Wall()}); err != nil {
		n.log.Warn("cannot record the departure: the node votes again if it is restarted", "err", err)
	}
	n.departure.request()
	select {
	case <-n.life.Reached(lifecycle.Stopped):
		if n.departure.removed.Load() {
			return nil
		}
		return fsm.Errorf(fsm.CodeUncertain, "node %s is stopping but may still be a member: if miwnode members lists it, remove it", n.ident.ID)
	case <-ctx.Done():
		return fsm.Errorf(fsm.CodeUncertain, "node %s is still leaving: %v", n.ident.ID, context.Cause(ctx))
	}
}

// RemoveMember removes a member that is gone from the cluster. Its session expires
// as usual, and it joins again if it comes back.
//
// It changes nothing if it fails with fsm.ErrNotFound, fsm.ErrWrongState (the member
// still responds, or no majority of the other voters does) or fsm.ErrNoQuorum. With
// fsm.ErrUncertain the removal may still commit.
func (n *Node) RemoveMember(ctx context.Context, id string) error {
	err := n.callLeaderWithRetry(ctx, protocol.MethodRemoveMember, &nodepb.RemoveMemberRequest{NodeId: id}, &nodepb.RemoveMemberReply{})
	if err != nil && fsm.CodeOf(err) == fsm.CodeInternal {
		return fsm.Errorf(fsm.CodeUncertain, "the leader did not respond: %v", err)
	}
	return err
}

// callLeaderWithRetry sends an operator's request to the leader, and waits for an election if
// necessary.
func (n *Node) callLeaderWithRetry(ctx context.Context, m transport.Method, q, reply proto.Message) error {
	end := time.Now().Add(electionTimeouts * n.cfg.Timing.RaftTimeout)
	for {
		err := n.callLeader(ctx, m, q, reply)
		switch {
		case errors.Is(err, fsm.ErrInvalidArgument):
			return fsm.Errorf(fsm.CodeWrongState, "the leader runs a version without this command: upgrade it first")
		case !errors.Is(err, fsm.ErrNoQuorum) && !errors.Is(err, fsm.ErrNotReady) && !errors.Is(err, transport.ErrNotSent):
			return err
		case time.Now().After(end) || syncutil.Sleep(ctx, reconcileInterval) != nil:
			return n.explainNoLeader(fsm.Errorf(fsm.CodeNoQuorum, "no leader accepted the request: %v", err))
		}
	}
}

// callLeader calls the leader once, and gives up when another one is known.
func (n *Node) callLeader(ctx context.Context, m transport.Method, q, reply proto.Message) error {
	changed, leader := n.raft.Changed(), n.raft.Leader()
	if leader == "" {
		return fsm.Errorf(fsm.CodeNoQuorum, "no leader is known")
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if leader != n.ident.ID {
		go func() {
			for ; n.raft.Leader() == leader; changed = n.raft.Changed() {
				select {
				case <-changed:
				case <-ctx.Done():
					return
				}
			}
			cancel()
		}()
	}
	return n.call(ctx, leader, m, q, reply)
}

// leave performs a graceful shutdown, up to the point where the components are stopped. It
// gives up when ctx is done.
func (n *Node) leave(ctx context.Context) {
	n.log.Info("node leaving")
	began, heldBack := time.Now(), n.heldBack() || n.cfg.AutoRecover > 0 || n.awaitsRecovery()
	defer n.stopLocks().Stop()
	endLimit := n.recovery.limitUnlistedStop(ctx)
	defer endLimit()
	n.life.Advance(lifecycle.Leaving)
	if n.departure.requested.Err() == nil {
		n.forgetLeft()
	}
	if n.members.stopJoining(ctx); n.ident.ClusterID() == "" {
		return
	}
	if n.standing() == lifecycle.Lost {
		n.awaitRuns(ctx.Done())
		return
	}
	// The vote is handed over after a short drain, so as not to delay the successors,
	// and during a long one, which a supervisor may end with SIGKILL.
	early, stopEarly := context.WithCancel(ctx)
	defer stopEarly()
	sessionClosed, earlyDone := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(earlyDone)
		select {
		case <-sessionClosed:
		case <-time.After(n.cfg.Timing.RaftTimeout):
		case <-early.Done():
			return
		}
		_, _ = n.handOver(early, time.Now(), false)
	}()
	drained := n.drain(ctx)
	since := time.Now()
	if drained {
		n.closeSession(ctx)
		close(sessionClosed)
		n.artifacts.handOver(ctx)
	}
	stopEarly()
	<-earlyDone
	if ctx.Err() != nil {
		return
	}
	reply, err := n.handOver(ctx, since, true)
	if n.awaitPeerDrains(ctx, began, err == nil && reply.CostsQuorum) {
		reply, err = n.handOver(ctx, time.Now(), true)
	}
	last := n.cfg.Ephemeral && n.isLastVoter()
	if last {
		endLimit() // it renews no more leases, and must outlast those of its clients
		last = n.endLeases(ctx)
	}
	if last && !n.isLastVoter() { // a successor has caught up meanwhile
		last = false
		reply, err = n.handOver(ctx, since, true)
	}
	switch {
	case err != nil:
		n.log.Info("exiting without the leader's confirmation", "err", err)
	case reply.CostsQuorum:
		n.log.Warn("the cluster has no quorum without this node until a stopped voter starts again; to shrink a cluster, use miwnode leave or --ephemeral")
	default:
		n.departure.removed.Store(!reply.Member)
	}
	if ctx.Err() != nil {
		return
	}
	// A voter that could not hand over keeps its state, since the quorum may depend on it. So does
	// the last one if it leaves members behind, which may only be cut off.
	needed := protocol.IsVoter(n.raft.Servers(), n.ident.ID) || heldBack && err != nil
	if n.disposable() && (last && len(n.raft.Servers()) == 1 || n.departure.removed.Load() || !needed) {
		if err := recovery.MarkReset(n.dataDir, true); err != nil {
			n.log.Warn("cannot mark the data directory as discarded: do not start a node on it", "err", err)
		}
	}
	n.members.leaveGossip()
}

func (n *Node) isLastVoter() bool { return slices.Equal(n.raft.Voters(), []string{n.ident.ID}) }

// endLeases prepares the end of an ephemeral cluster, whose successor will know nothing of its
// leases. The last voter stops granting, revokes all leases, and waits until each is released or
// has expired. It returns false if it could not.
func (n *Node) endLeases(ctx context.Context) bool {
	held := func() (count int) {
		for s := range n.View().Sessions() {
			count += s.LeaseCount()
		}
		return count
	}
	// The shortest bar suffices: only a later term lifts it.
	bar := &fsm.BarGrants{BarMs: 1, Reason: "the cluster is shutting down"}
	if _, serving := n.raft.Serving(); !serving {
		return n.rivals.holding.Load() // it has granted nothing
	}
	// An earlier bar must keep its length, and has left no lease to revoke.
	if cluster := n.View().Cluster(); cluster.GrantBar == 0 && fsm.Needs(bar) <= cluster.Version {
		if n.record(ctx, bar) != nil || held() > 0 && n.record(ctx, &fsm.RaiseTokens{TokenFloor: n.View().LastToken()}) != nil {
			return false
		}
	}
	if count := held(); count > 0 {
		n.log.Info("this is the last node of an ephemeral cluster: waiting for the leases of its clients to end", "leases", count)
	}
	ctx, cancel := context.WithTimeout(ctx, MaxSessionTTL+time.Second)
	defer cancel()
	for held() > 0 && n.isLastVoter() {
		if syncutil.Sleep(ctx, reconcileInterval) != nil {
			return false
		}
	}
	return true
}

// drain waits for the node's runs and calls for locks to return. It returns false if ctx is done first.
func (n *Node) drain(ctx context.Context) bool {
	marking, marked := context.WithCancel(ctx)
	done := n.markDraining(marking)
	returned := n.awaitIdle(ctx.Done())
	marked()
	<-done
	return returned
}

func (n *Node) closeSession(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, n.latency.Stretch(closeSessionLimit))
	defer cancel()
	if err := n.sessions.CloseSession(ctx); err != nil {
		n.log.Info("cannot close the session; it will expire", "err", err)
	}
}

// handOver notifies the leader that the node is shutting down, and waits a bounded time until
// the leader has moved leadership and the vote as far as the voter rules allow. A node that
// has no leader, or only leadership to hand over, gives up soon after the time since. An
// ephemeral voter waits longer: it never returns, so its exit could make a short outage permanent.
func (n *Node) handOver(ctx context.Context, since time.Time, drained bool) (*nodepb.LeaveReply, error) {
	q := &nodepb.LeaveRequest{Remove: n.cfg.Ephemeral || n.departure.requested.Err() != nil || n.hasLeft(), Drained: drained}
	timeout := n.cfg.Timing.RaftTimeout
	soon := since.Add(min((electionTimeouts-1)*n.raftTimeout(), handOverTimeouts*timeout))
	optional := !q.Remove && !n.voteCanMove()
	deadline := func() time.Time { return soon }
	if !optional {
		deadline = n.handOverDeadline(since)
	}
	var waiting error
	for {
		reply := &nodepb.LeaveReply{}
		q.WaitedMs = time.Since(since).Milliseconds()
		call, cancel := context.WithDeadline(ctx, deadline())
		err := n.callLeader(call, protocol.MethodLeave, q, reply)
		cancel()
		left := time.Until(deadline())
		expired := left <= 0 || ctx.Err() != nil
		switch {
		case err == nil && reply.WaitingFor == "":
			return reply, nil
		case err == nil:
			err = errors.New("still waiting for " + reply.WaitingFor)
			waiting = err
			if drained && n.members.logLimiter.Allow("hand over/"+reply.WaitingFor) {
				n.log.Info("waiting to leave the cluster", "for", reply.WaitingFor, "timeout", left.Round(time.Second))
			}
		case expired && waiting != nil:
			return nil, waiting
		case errors.Is(err, fsm.ErrInvalidArgument), // an older leader
			optional && time.Since(since) > n.raftTimeout(),
			time.Now().After(soon) && n.leaderlessFor() > n.leaderWait():
			return nil, err
		}
		if expired || syncutil.Sleep(ctx, settlePoll) != nil {
			return nil, err
		}
	}
}

// handOverDeadline returns a function that reports when handOver gives up. That time is postponed
// if the cluster becomes slower. Votes move one at a time, so a voter's wait also starts again when
// the voters change, or the leader of a slow cluster does. The number of restarts is limited.
func (n *Node) handOverDeadline(since time.Time) func() time.Time {
	began, lastVoters, lastLeader := time.Now(), n.raft.Voters(), n.raft.Leader()
	restarts := 2 * (len(lastVoters) + 1)
	var deadline time.Time
	return func() time.Time {
		current, leader := n.raft.Voters(), n.raft.Leader()
		changed := leader != "" && (leader != lastLeader && n.latency.Extra() > 0 || !slices.Equal(current, lastVoters))
		if changed && restarts > 0 && slices.Contains(current, n.ident.ID) {
			began, since, lastVoters, lastLeader = time.Now(), time.Now(), current, leader
			restarts--
		}
		deadline = latest(deadline, began.Add(handOverTimeouts*n.raftTimeout()), since.Add(n.leaderWait()))
		return deadline
	}
}

func latest(times ...time.Time) time.Time { return slices.MaxFunc(times, time.Time.Compare) }

// leaderWait returns how long the cluster may be without a leader before handOver gives up.
func (n *Node) leaderWait() time.Duration {
	if n.cfg.Ephemeral && protocol.IsVoter(n.raft.Servers(), n.ident.ID) {
		return ephemeralVoterTimeouts*n.cfg.Timing.RaftTimeout + handOverTimeouts*n.latency.Extra()
	}
	return n.latency.Stretch(electionTimeouts * n.cfg.Timing.RaftTimeout)
}

// voteCanMove reports whether the leader may change the voters when this node stops: there are
// learners, or more voters than the floor, or more than five. Three running replicas are no
// majority of six voters, so the leader then goes below the default floor.
func (n *Node) voteCanMove() bool {
	return len(n.raft.Servers()) > min(len(n.raft.Voters()), n.cfg.voterFloor(), 5)
}

// handleLeave serves handOver on the leader.
func (n *Node) handleLeave(ctx context.Context, peer transport.Identity, q *nodepb.LeaveRequest) (*nodepb.LeaveReply, error) {
	id, reply, arrived := peer.NodeID, &nodepb.LeaveReply{}, time.Now()
	if q.DryRun {
		return reply, n.checkChange(ctx, func(s voters.Cluster) error { return s.CheckLeave(id) }, nil)
	}
	return reply, n.awaitMembers(ctx, func(r *reconciler) error {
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
		return r.confirmSince(ctx, latest(rec.announcedAt, arrived.Add(-n.latency.ExtraForIO())))
	}, func(r *reconciler, s voters.Cluster) bool {
		_, reply.Member = s.Member(id)
		reply.WaitingFor, reply.CostsQuorum = s.ExitWait(id), s.CostsQuorum(id)
		if reply.WaitingFor == "" {
			reply.WaitingFor = s.ReapedWait(id, n.View(), n.clusterClock.Wall())
		}
		if rec := r.record(id); reply.WaitingFor == "" && q.Drained && peer.Boot >= rec.boot {
			rec.exited = true
		}
		return reply.WaitingFor == ""
	})
}

func (n *Node) handleRemoveMember(ctx context.Context, q *nodepb.RemoveMemberRequest) (*nodepb.RemoveMemberReply, error) {
	return &nodepb.RemoveMemberReply{}, n.checkChange(ctx,
		func(s voters.Cluster) error { return s.CheckRemoval(q.NodeId) },
		&voters.Change{ID: q.NodeId, Kind: fsm.MemberRemoved, Reason: "removed by an operator"})
}

// checkChange checks an operator's request against the members that respond now, and
// then makes the change, if any. A leader in a minority appends no configuration.
func (n *Node) checkChange(ctx context.Context, check func(voters.Cluster) error, c *voters.Change) error {
	var result error
	err := n.awaitMembers(ctx, func(*reconciler) error { return n.raft.Confirm(ctx) }, func(r *reconciler, s voters.Cluster) bool {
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
