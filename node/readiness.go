package node

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/datadir"
	"github.com/miwnode/miwnode/node/internal/lifecycle"
	"github.com/miwnode/miwnode/node/internal/protocol"
	"github.com/miwnode/miwnode/node/internal/voters"
	"github.com/miwnode/miwnode/node/nodepb"
	"github.com/miwnode/miwnode/transport"
)

// settleTimeouts bounds, in raft timeouts, how long a starting member waits for the code of
// workers, and for voter changes that neither the quorum nor fault tolerance depends on.
const settleTimeouts = 60

// Ready returns a channel that is closed once the node knows a leader and its replica has
// caught up. With three or more replicas, it also waits until the voters can lose any one, so a
// deploy may then stop the next replica. The node of an App also waits for the App's Once work.
func (n *Node) Ready() <-chan struct{} { return n.life.Ready() }

// ReadyErr returns nil if the node knows a leader and its replica is caught up and writable.
// Otherwise the error gives the reason. Readiness does not depend on whether the node is the
// leader or holds leases. The node of an App is also not ready until the App's Once work is done.
// If the application calls App.Acquire, the node is not ready once it begins to stop.
func (n *Node) ReadyErr() error {
	member := n.memberErr()
	f := n.life.Facts()
	f.Member, f.Locks = member, n.locks.err()
	return lifecycle.Readiness(f)
}

// memberErr returns why the node is not ready as a member of its cluster, or nil.
func (n *Node) memberErr() error {
	err := n.life.Facts().Member
	if n.stopErr() == nil {
		if cause := cmp.Or(n.disk.State().WriteErr(), n.snapshots.LostErr()); cause != nil {
			return fsm.Errorf(fsm.CodeNotReady, "%v", cause)
		}
		err = cmp.Or(n.leaderMismatch(), err)
	}
	if errors.Is(err, errNoLeader) || n.standing() == lifecycle.Lost && n.stopErr() == nil {
		return n.noLeaderError(fsm.CodeNotReady, "")
	}
	if why := n.generationWarnings(); err != nil && why != nil {
		return fsm.Errorf(fsm.CodeNotReady, "%s", why[0])
	}
	if err != nil && (n.rivals.holding.Load() || n.rivals.unresolved() != nil) {
		return fsm.Errorf(fsm.CodeNotReady, "waiting for another cluster to stop: %s", strings.Join(n.rivals.warnings(), "; "))
	}
	return err
}

// watchReady keeps ReadyErr up to date. After each change of leader, the node is ready again
// only once its replica has caught up with the new leader.
func (n *Node) watchReady(ctx context.Context) error {
	following := "" // the leader with which the replica has caught up
	var followedTerm uint64
	for {
		changed := n.raft.Changed()
		leader, term := n.raft.Leader(), n.raft.Term()
		switch {
		case n.ident.ClusterID() == "":
			n.life.SetMemberErr(errNoLeader)
		case leader == "":
			following = ""
			n.life.SetMemberErr(errNoLeader)
		case leader != following || term != followedTerm:
			following = "" // if the previous leader returns meanwhile, the node must catch up again
			limit, cancel := context.WithTimeout(ctx, n.latency.Stretch(n.raftTimeout()))
			err := n.Barrier(limit)
			cancel()
			if err != nil {
				n.life.SetMemberErr(fsm.Errorf(fsm.CodeNotReady, "catching up with leader %s: %v", leader, err))
				if syncutil.Sleep(ctx, 20*time.Millisecond) != nil {
					return nil
				}
				continue
			}
			if got, want := n.View().Cluster().ID, n.ident.ClusterID(); got != want {
				return &datadir.Error{Dir: n.cfg.DataDir, Kind: datadir.ErrOtherCluster, Text: "belongs to cluster " + want + " but its log belongs to cluster " + got}
			}
			n.life.MarkServed()
			n.recovery.caughtUp()
			if !syncutil.IsClosed(n.life.CaughtUp()) && !n.prepare(ctx) {
				if syncutil.Sleep(ctx, settlePoll) != nil {
					return nil
				}
				continue
			}
			following, followedTerm = leader, term
			if n.life.SetMemberErr(nil) && !syncutil.IsClosed(n.Closing()) {
				msg := "node is ready"
				if !syncutil.IsClosed(n.Ready()) {
					msg = "node has caught up, and becomes ready after the work that runs once"
				}
				n.log.Info(msg, "cluster", n.ident.ClusterID(), "leader", leader)
			}
		}
		select {
		case <-changed:
		case <-n.members.changed():
		case <-ctx.Done():
			return nil
		}
	}
}

// prepare does what a node needs before it is first ready as a member. It returns false if the
// leader does not respond.
func (n *Node) prepare(ctx context.Context) bool {
	joining := n.members.joined() || !protocol.IsVoter(n.raft.Servers(), n.ident.ID)
	if len(n.life.AwaitedOnces()) == 0 { // otherwise settleAfterOnce does it
		if n.life.SetMemberErr(lifecycle.ErrSettling); !n.settle(ctx) {
			return false
		}
	}
	if joining {
		n.life.SetMemberErr(fsm.Errorf(fsm.CodeNotReady, "joined, and fetching the code of workers"))
		ctx, cancel := context.WithTimeout(ctx, settleTimeouts*n.cfg.Timing.RaftTimeout)
		defer cancel()
		n.artifacts.fetchMissing(ctx)
	}
	return true
}

// settleAfterOnce ends the hold on readiness when the Once work is done and the node has the vote
// that the leader has withheld meanwhile.
func (n *Node) settleAfterOnce(ctx context.Context) error {
	for {
		select {
		case <-n.life.OnceDone():
		case <-ctx.Done():
			return nil
		}
		if n.awaitVoters(ctx) != nil {
			return nil
		}
		n.life.Release()
	}
}

// awaitVoters retries settle until it succeeds or ctx is done.
func (n *Node) awaitVoters(ctx context.Context) (err error) {
	for err == nil && !n.settle(ctx) {
		err = syncutil.Sleep(ctx, reconcileInterval)
	}
	return err
}

// settle waits for the leader's voter changes, after which this member can stand in for the next
// one that stops. It returns false if the leader does not respond, so an outage does not use up
// the wait.
func (n *Node) settle(ctx context.Context) bool {
	defer n.life.SetSettlingFor("")
	for start := time.Now(); ; {
		reply, err := n.pollSettled(ctx)
		switch {
		case err != nil:
			return errors.Is(err, fsm.ErrInvalidArgument) // an older leader
		case reply.WaitingFor == "":
			return true
		case time.Since(start) <= settleTimeouts*n.cfg.Timing.RaftTimeout:
		case !reply.MustWait:
			n.log.Warn("the voter changes for this node have not finished: check miwnode status before stopping another node", "waiting_for", reply.WaitingFor)
			return true
		default:
			if n.life.SetSettlingFor(reply.WaitingFor); n.members.logLimiter.Allow("settle") {
				n.log.Warn("node is not ready until the cluster can tolerate a failure: check miwnode members", "waiting_for", reply.WaitingFor)
			}
		}
	}
}

// pollSettled returns what the leader is still waiting for.
func (n *Node) pollSettled(ctx context.Context) (*nodepb.SettleReply, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*failTimeouts*n.raftTimeout())
	defer cancel()
	var reply nodepb.SettleReply
	if err := n.callLeader(ctx, protocol.MethodSettle, &nodepb.SettleRequest{OnceKeys: n.life.AwaitedOnces()}, &reply); err != nil {
		return nil, err
	}
	return &reply, n.Barrier(ctx) // so that Status shows the changes
}

// handleSettle serves settle on the leader.
func (n *Node) handleSettle(ctx context.Context, peer transport.Identity, req *nodepb.SettleRequest) (*nodepb.SettleReply, error) {
	reply := &nodepb.SettleReply{}
	return reply, n.awaitMembers(ctx, func(r *reconciler) error {
		if rec := r.record(peer.NodeID); peer.Boot >= rec.boot {
			rec.onceKeys, rec.readySince = req.OnceKeys, time.Time{}
		}
		return n.raft.Confirm(ctx)
	}, func(_ *reconciler, s voters.Cluster) bool {
		reply.WaitingFor, reply.MustWait = s.JoinWait(peer.NodeID), s.MustWait(peer.NodeID)
		return reply.WaitingFor == ""
	})
}
