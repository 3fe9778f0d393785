package node

import (
	"context"
	"errors"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/base/lifecycle"
	"github.com/miwnode/miwnode/node/internal/base/logging"
)

const (
	drainMarkWait     = 500 * time.Millisecond // for the drain mark to commit, before waiting for runs
	closeSessionLimit = 2 * time.Second
	runsLogInterval   = 10 * time.Second
)

// waitForExit starts a graceful shutdown when ctx is done or Leave is called, and returns once
// it is complete. It returns earlier if the node fails or is killed, even during the shutdown.
func (n *Node) waitForExit(ctx context.Context) (killed bool, err error) {
	leaving, abort := context.WithCancelCause(context.WithoutCancel(ctx))
	defer abort(nil)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(n.departure.requested, cancel)()
	left := make(chan struct{})
	cancelLeave := context.AfterFunc(ctx, func() {
		defer close(left)
		syncutil.Notify(n.probes.retired)
		n.leave(leaving)
	})
	select {
	case <-left:
		return false, n.core.StopErr()
	case <-n.core.Life.Failed():
		err = n.core.Life.Failure()
	case <-n.core.Cfg.Hooks.Kill:
	}
	abort(lifecycle.ErrStopped)
	if !cancelLeave() {
		<-left
	}
	switch {
	case syncutil.IsClosed(n.core.Cfg.Hooks.Kill):
		return true, err
	case errors.Is(err, ErrRejoin):
		syncutil.Notify(n.probes.retired) // an automatic recovery needs a replica that fails the probe
		n.core.Log.Warn("node is stopping", "err", err)
	default:
		n.core.Log.Error("node failed and is stopping", "err", err)
	}
	n.stopAfterFailure()
	return false, err
}

// markDraining proposes the drain mark, so that the instance gets no new work, and waits up to
// drainMarkWait for it. Without a leader the proposal is retried in the background until ctx
// is done. done is closed when the proposal has returned.
func (n *Node) markDraining(ctx context.Context) (done <-chan struct{}) {
	ended := make(chan struct{})
	if _, ok := n.View().Instance(n.core.Ident.InstanceID); !ok {
		close(ended)
		return ended
	}
	go func() {
		defer close(ended)
		_, err := n.Submit(ctx, &fsm.MarkInstance{InstanceId: n.core.Ident.InstanceID, Mark: fsm.MarkDrain, Reason: leavingReason, By: n.core.Ident.ID})
		if err != nil {
			n.core.Log.Info("cannot mark the instance as draining", "err", err)
		}
	}()
	timer := time.NewTimer(drainMarkWait)
	defer timer.Stop()
	select {
	case <-ended:
	case <-timer.C:
	}
	return ended
}

// awaitRuns waits, without a timeout, until all runs have returned. It returns false if giveUp
// is closed first.
func (n *Node) awaitRuns(giveUp <-chan struct{}) bool {
	idle := n.Holder().Runs.Idle()
	began, tick := time.Now(), time.NewTicker(runsLogInterval)
	defer tick.Stop()
	for {
		select {
		case <-idle:
			return true
		case <-tick.C:
			for _, r := range n.Runs() {
				// A run may use its whole drain timeout.
				overdue := r.StuckFor > 0 || time.Since(began) > n.core.Cfg.Timing.DrainTimeout+n.core.Cfg.Timing.KillTimeout
				n.core.Log.Log(context.Background(), logging.WarnIf(overdue), "waiting for a run to return; Go code that watches only its context needs Lease.UntilDrain to notice a drain",
					"key", r.Key, "token", r.Token, "stuck_for", r.StuckFor)
			}
		case <-giveUp:
			return false
		}
	}
}

// awaitIdle waits until there is neither a run nor a pending request lock, and refuses further
// runs and calls. It returns false if giveUp is closed first.
func (n *Node) awaitIdle(giveUp <-chan struct{}) bool {
	for n.awaitRuns(giveUp) {
		closed, callsDone := n.Holder().Locks.CloseIfIdle()
		if closed {
			return true
		}
		if callsDone != nil {
			select {
			case <-callsDone:
			case <-giveUp:
				return false
			}
		}
	}
	return false
}

// stopAfterFailure disconnects a failed node from its peers, so that its session expires
// locally and its work stops, and waits for the runs to return.
func (n *Node) stopAfterFailure() {
	n.core.Life.Advance(lifecycle.Leaving)
	n.Holder().Locks.Refuse()
	n.core.Life.SetMemberErr(n.core.StopErr())
	_ = n.core.Raft.Stop()
	_ = n.join.Unbind()
	n.awaitIdle(n.core.Cfg.Hooks.Kill)
}

// Closing returns a channel that is closed when the node begins to shut down.
func (n *Node) Closing() <-chan struct{} { return n.core.Closing() }
