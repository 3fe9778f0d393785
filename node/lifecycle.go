package node

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"syscall"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/guard"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/lifecycle"
)

// errNoLeader records that no leader is known. ReadyErr reports the current reason instead.
var errNoLeader = errors.New("no leader")

const (
	drainMarkWait     = 500 * time.Millisecond // for the drain mark to commit, before waiting for runs
	closeSessionLimit = 2 * time.Second
	orphanTimeout     = 5 * time.Second // to kill and await the orphans of an earlier start
	runsLogInterval   = 10 * time.Second
)

// background runs the node's long-lived goroutines.
type background struct {
	ctx    context.Context
	cancel context.CancelCauseFunc
	fail   func(error)
	wg     sync.WaitGroup
}

func newBackground(ctx context.Context, fail func(error)) *background {
	b := &background{fail: fail}
	b.ctx, b.cancel = context.WithCancelCause(ctx)
	return b
}

// run starts f. If f returns before the context is cancelled, the node fails.
func (b *background) run(name string, f func(context.Context) error) {
	b.wg.Go(func() {
		err := f(b.ctx)
		if b.ctx.Err() != nil {
			return
		}
		if err == nil {
			err = errors.New("exited unexpectedly")
		}
		b.fail(fmt.Errorf("%s: %w", name, err))
	})
}

func (b *background) stop() error {
	b.cancel(lifecycle.ErrStopped)
	b.wg.Wait()
	return nil
}

// standing returns the node's relation to its cluster.
func (n *Node) standing() lifecycle.Standing {
	switch {
	case n.rivals.lost.Load() != nil:
		return lifecycle.Lost
	case n.recovery.promise() != nil:
		return lifecycle.Promised
	case n.ident.ClusterID() != "":
		return lifecycle.Member
	case n.members.commitments.Get().ClusterID != "":
		return lifecycle.Committed
	}
	return lifecycle.Searching
}

// Closing returns a channel that is closed when the node begins to shut down.
func (n *Node) Closing() <-chan struct{} { return n.life.Reached(lifecycle.Leaving) }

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
		n.leave(leaving)
	})
	select {
	case <-left:
		return false, n.stopErr()
	case <-n.life.Failed():
		err = n.life.Failure()
	case <-n.cfg.hooks.Kill:
	}
	abort(lifecycle.ErrStopped)
	if !cancelLeave() {
		<-left
	}
	switch {
	case syncutil.IsClosed(n.cfg.hooks.Kill):
		return true, err
	case errors.Is(err, ErrRejoin):
		n.log.Warn("node is stopping", "err", err)
	default:
		n.log.Error("node failed and is stopping", "err", err)
	}
	n.stopAfterFailure()
	return false, err
}

// markDraining proposes the drain mark, so that the instance gets no new work, and waits up to
// drainMarkWait for it. Without a leader the proposal is retried in the background until ctx
// is done. done is closed when the proposal has returned.
func (n *Node) markDraining(ctx context.Context) (done <-chan struct{}) {
	ended := make(chan struct{})
	if _, ok := n.View().Instance(n.ident.InstanceID); !ok {
		close(ended)
		return ended
	}
	go func() {
		defer close(ended)
		_, err := n.Submit(ctx, &fsm.MarkInstance{InstanceId: n.ident.InstanceID, Mark: fsm.MarkDrain, Reason: leavingReason, By: n.ident.ID})
		if err != nil {
			n.log.Info("cannot mark the instance as draining", "err", err)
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
	idle := n.sessions.Runs.Idle()
	if n.cfg.hooks.Defects.DrainForgets && len(n.Runs()) == 1 {
		return true
	}
	began, tick := time.Now(), time.NewTicker(runsLogInterval)
	defer tick.Stop()
	for {
		select {
		case <-idle:
			return true
		case <-tick.C:
			for _, r := range n.Runs() {
				// A run may use its whole drain timeout.
				overdue := r.StuckFor > 0 || time.Since(began) > n.cfg.Timing.DrainTimeout+n.cfg.Timing.KillTimeout
				n.log.Log(context.Background(), warnIf(overdue), "waiting for a run to return", "key", r.Key, "token", r.Token, "stuck_for", r.StuckFor)
			}
		case <-giveUp:
			return false
		}
	}
}

// stopAfterFailure disconnects a failed node from its peers, so that its session expires
// locally and its work stops, and waits for the runs to return.
func (n *Node) stopAfterFailure() {
	n.life.Advance(lifecycle.Leaving)
	n.locks.close()
	n.life.SetMemberErr(n.stopErr())
	_ = n.raft.Stop()
	_ = n.unbind()
	n.awaitRuns(n.cfg.hooks.Kill)
}

// orphanCheck caches whether processes of earlier starts may still be running.
type orphanCheck struct {
	mu   sync.Mutex // held during the check
	done bool
	none bool
}

// restartProved reports whether every process of the node's earlier starts has exited: the
// kernel and the data directory are the same, and no spawned command remains.
func (n *Node) restartProved(context.Context) bool {
	ok, why := n.ident.SameHost()
	ok = ok || n.cfg.hooks.Defects.CopyProof
	l := &n.orphans
	l.mu.Lock()
	defer l.mu.Unlock()
	if !ok {
		if s, live := n.View().NodeSession(n.ident.ID); live && s.Boot < n.ident.Boot() && !l.done {
			l.done = true
			n.log.Info("cannot prove that the previous process has exited: waiting for its session to expire", "why", why)
		}
		return false
	}
	if !l.done {
		l.done = true
		left, err := killOrphans(n.cfg.DataDir, orphanTimeout)
		l.none = err == nil && len(left) == 0
		if !l.none {
			n.log.Warn("commands of an earlier start may still be running: waiting for its session to expire", "left", len(left), "err", err)
		}
	}
	return l.none
}

// killOrphans kills the processes that earlier starts left, and waits for them to exit.
func killOrphans(dir string, limit time.Duration) ([]guard.Orphan, error) {
	left, err := guard.KillOrphans(dir, limit)
	if errors.Is(err, guard.ErrUnsupported) {
		return nil, nil // no guard, so nothing was spawned through one
	}
	return left, err
}

// retryBind reports whether binding may succeed later: the port is in use, or the address is
// not available yet.
func retryBind(err error) bool {
	return errors.Is(err, syscall.EADDRINUSE) || errors.Is(err, syscall.EADDRNOTAVAIL)
}
