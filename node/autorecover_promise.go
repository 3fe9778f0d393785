package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/google/uuid"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/autorecover"
	"github.com/miwnode/miwnode/node/internal/bootstrap"
	"github.com/miwnode/miwnode/node/internal/datadir"
	"github.com/miwnode/miwnode/node/internal/lifecycle"
	"github.com/miwnode/miwnode/node/internal/protocol"
	"github.com/miwnode/miwnode/node/internal/raftstore"
	"github.com/miwnode/miwnode/node/internal/recovery"
	"github.com/miwnode/miwnode/node/nodepb"
	"github.com/miwnode/miwnode/transport"
)

// promise returns the node's open promise, or nil. Raft does not run while there is one.
func (r *autoRecovery) promise() *bootstrap.RecoveryPromise {
	return r.n.members.commitments.Get().Recovery
}

// change runs f, which changes the node's promise. Raft runs afterwards if no promise is open. An
// error of f is one of the node's storage, and stops the node.
func (r *autoRecovery) change(ctx context.Context, f func() error) error {
	if err := r.promising.Acquire(ctx, 1); err != nil {
		return err
	}
	defer r.promising.Release(1)
	if err := r.n.stopErr(); err != nil {
		return err // the next start finds out whether a failed step has taken effect
	}
	err := f()
	if err == nil && r.promise() == nil {
		err = r.n.raft.Resume()
	}
	if err != nil {
		r.n.fail(fmt.Errorf("%w: automatic recovery: %w", ErrStorage, err))
	}
	return err
}

// makePromise stops raft, and durably promises to the attempt that choose returns for the final log.
// returning is as in nodepb.RecoveryAttempt.
func (r *autoRecovery) makePromise(ctx context.Context, returning bool, choose func(*nodepb.SurvivorLog) (*nodepb.RecoveryAttempt, error)) error {
	n, refusal := r.n, errors.New("it has a leader, has promised already, or is stopping")
	err := r.change(ctx, func() error {
		allowed := r.leaderless
		if returning {
			allowed = func() bool { return !r.continuous() }
		}
		if n.standing() != lifecycle.Member || !allowed() || syncutil.IsClosed(n.Closing()) {
			return nil
		}
		log, err := n.raft.Suspend()
		if log == nil || returning && !allowed() { // a leader may have served meanwhile
			return err
		}
		var a *nodepb.RecoveryAttempt
		if a, refusal = choose(log); refusal != nil {
			return nil //nolint:nilerr // the node goes on without a promise
		}
		if err := r.continuity.Clear(); err != nil {
			return err
		}
		return n.members.commitments.SetRecovery(&bootstrap.RecoveryPromise{Attempt: a, Log: log})
	})
	return cmp.Or(err, refusal)
}

// handleRecover serves an initiator's request for a promise.
func (r *autoRecovery) handleRecover(ctx context.Context, peer transport.Identity, a *nodepb.RecoveryAttempt) (*nodepb.PromiseReply, error) {
	if r.n.cfg.AutoRecover == 0 || a.Generation.GetRecoveredBy() != peer.NodeID || peer.NodeID == r.n.ident.ID {
		return nil, fsm.Errorf(fsm.CodePermissionDenied, "node %s may not recover this node", peer.NodeID)
	}
	return &nodepb.PromiseReply{Given: true}, r.makePromise(ctx, a.Returning, func(log *nodepb.SurvivorLog) (*nodepb.RecoveryAttempt, error) {
		mine := r.n.ident.ClusterID()
		startsEmpty := r.n.View().Cluster().ID == "" && !recovery.Related(a.ClusterId, mine) // see initiate
		if !startsEmpty && !recovery.Supersedes(a.ClusterId, mine) {
			return nil, errors.New("it belongs to another cluster or a later generation")
		}
		return a, autorecover.CheckLog(a, log)
	})
}

// initiate makes one attempt, which either commits or is abandoned for good. The commit point is the
// new generation's first snapshot.
func (r *autoRecovery) initiate(ctx context.Context, s autorecover.Survey) error {
	n := r.n
	var a *nodepb.RecoveryAttempt
	var state *fsm.State
	err := r.makePromise(ctx, s.Returning, func(log *nodepb.SurvivorLog) (_ *nodepb.RecoveryAttempt, err error) {
		first := &fsm.InitCluster{ClusterId: s.Self.ClusterId, Version: n.cfg.immediateVersion, MaxSessionTtlMs: MaxSessionTTL.Milliseconds()}
		if !s.Returning {
			// Survivors that never received the state start an unrelated cluster. A later generation would
			// make a replica that returns with the state discard it.
			first.ClusterId = uuid.NewString()
		}
		if state, err = recovery.ReadStopped(n.dataDir, n.raft.Store, first); err != nil {
			n.fail(err) // so that it gets replaced, and another survivor becomes the best
			return nil, err
		}
		a = s.NewAttempt(state.View(), log, n.clock.Wall(), r.leaderContact)
		return a, autorecover.CheckLog(a, log)
	})
	if err != nil {
		return err
	}
	next := fsm.Recovery{ClusterID: a.ClusterId, NodeID: n.ident.ID, TokenFloor: recovery.Floor(a.ClusterId), Stamp: n.clock.Wall().UnixNano(), InPlace: true}
	if err = state.Recover(a.Index, next); err == nil {
		err = r.collectPromises(ctx, s, a)
	}
	if err != nil {
		return cmp.Or(r.change(ctx, r.release), err)
	}
	if err := r.change(ctx, func() error {
		if err := raftstore.WriteLoneSnapshot(n.raft.Snapshots, n.ident.ID, a.Term, a.Index, state.View()); err != nil {
			return err
		}
		r.continuity.Set()
		return r.enter(a)
	}); err != nil {
		return err
	}
	n.raft.Campaign(ctx, n.raft.Term())
	return nil
}

// collectPromises gets the promises of the other survivors, and then checks all conditions again.
func (r *autoRecovery) collectPromises(ctx context.Context, s autorecover.Survey, a *nodepb.RecoveryAttempt) error {
	if err := cmp.Or(syncutil.Each(s.Survivors(), func(peer *nodepb.SurveyReply) error {
		if peer.NodeId == r.n.ident.ID {
			return nil
		}
		if err := r.call(ctx, joinTimeout, peer.Addr, protocol.MethodRecover, a, &nodepb.PromiseReply{}); err != nil {
			return fmt.Errorf("node %s did not promise: %w", peer.NodeId, err)
		}
		return nil
	})...); err != nil {
		return err
	}
	again, err := r.survey(ctx, false)
	if err != nil {
		return err
	}
	return s.CheckCommit(a, again)
}

// settle ends the node's promise if the survey shows the outcome of the attempt.
func (r *autoRecovery) settle(ctx context.Context, s autorecover.Survey, a *nodepb.RecoveryAttempt) {
	outcome := s.Outcome(a)
	gone := r.initiatorGone.Observe(outcome == autorecover.InitiatorGone, fmt.Sprint(a.ClusterId, s.Self.Answer), time.Now())
	_ = r.change(ctx, func() error { // an error stops the node
		switch {
		case outcome == autorecover.Committed:
			return r.enter(a)
		case outcome == autorecover.Abandoned, gone >= max(time.Duration(a.WaitMs)*time.Millisecond, autorecover.MinWait):
			return r.release()
		}
		return nil
	})
}

func (r *autoRecovery) release() error { return r.n.members.commitments.SetRecovery(nil) }

// enter moves the node to the generation of a committed attempt. It can be repeated after a crash.
//
// A survivor keeps its log until the leader's snapshot replaces it, so its state is recoverable if
// the initiator dies. Its admission record keeps it from voting with that log.
func (r *autoRecovery) enter(a *nodepb.RecoveryAttempt) error {
	n := r.n
	for _, step := range []func() error{
		func() error { return n.ident.EnterGeneration(a.ClusterId) },
		func() error { return n.generation.Inherit(a.ClusterId, a.Generation) },
		func() error {
			return n.raft.Admission.Set(datadir.AdmissionRecord{ClusterID: a.ClusterId, Index: a.Index, Term: a.Term})
		},
		func() error { return n.raft.Store.SetTerm(a.Term) },
		r.release,
	} {
		if err := step(); err != nil {
			return err
		}
	}
	last := n.lastRecovery()
	n.log.Warn("the cluster was recovered automatically; any writes after the survivor's last contact with a leader are lost",
		"cluster", a.ClusterId, "survivor", last.NodeID, "last_leader_contact", last.LastLeaderContact)
	n.address.changes.Send() // gossip restarts with the new cluster ID
	n.members.changes.Send()
	return nil
}

// resume settles an attempt that a crash has interrupted, as far as the node can by itself. It runs
// before the node listens.
func (r *autoRecovery) resume(context.Context) error {
	n, p := r.n, r.promise()
	_, last, err := n.raft.Store.DurableRange()
	if err != nil {
		return err
	}
	// At the first start after Recover or Restore, an operator has made this generation the current one.
	manual := last == 0 && p == nil && n.raft.Admission.Get().Index == 0 && recovery.Floor(n.ident.ClusterID()) > 0
	if manual || n.standing() == lifecycle.Searching {
		r.continuity.Set()
	}
	switch snapshot := n.raft.Snapshots.Newest(); {
	case p == nil:
		return nil
	case n.ident.ClusterID() == p.Attempt.ClusterId, snapshot != nil && snapshot.Index >= p.Attempt.Index:
		return r.enter(p.Attempt)
	case p.Attempt.Generation.GetRecoveredBy() == n.ident.ID:
		return r.release()
	}
	_, err = n.raft.Suspend()
	return err
}
