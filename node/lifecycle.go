package node

import (
	"context"
	"errors"
	"sync"
	"syscall"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/guard"
	"github.com/miwnode/miwnode/internal/syncutil"
)

var (
	// errNoLeader stands for the reason, which changes by the second.
	errNoLeader   = errors.New("no leader")
	errNotStarted = fsm.Errorf(fsm.CodeNotReady, "the node has not been started")
	errStopped    = fsm.Errorf(fsm.CodeClosing, "the node has stopped")
)

const (
	drainMarkWait     = 500 * time.Millisecond // to mark the instance draining before its runs are waited for
	closeSessionLimit = 2 * time.Second
	orphanTimeout     = 5 * time.Second // to kill and await what an earlier start left
	runsLogInterval   = 10 * time.Second
)

// background runs the node's long goroutines.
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

// run starts f; that it ends before it is told to, stops the node.
func (b *background) run(name string, f func(context.Context) error) {
	b.wg.Go(func() {
		err := f(b.ctx)
		if b.ctx.Err() != nil {
			return
		}
		if err == nil {
			err = errors.New("exited unexpectedly")
		}
		b.fail(&taskError{name, err})
	})
}

func (b *background) stop() error {
	b.cancel(errStopped)
	b.wg.Wait()
	return nil
}

type taskError struct {
	name string
	err  error
}

func (e *taskError) Error() string { return e.name + ": " + e.err.Error() }
func (e *taskError) Unwrap() error { return e.err }

// markClosing tells all that the node leaves.
func (n *Node) markClosing() { n.life.closeOnce.Do(func() { close(n.life.closing) }) }

// Closing is closed when the node begins to leave.
func (n *Node) Closing() <-chan struct{} { return n.life.closing }

// waitForExit returns when the node has left, which it begins to when ctx ends or
// Leave is called, or has failed or been killed, be it while it leaves.
func (n *Node) waitForExit(ctx context.Context) (killed bool, err error) {
	leaving, abort := context.WithCancelCause(context.WithoutCancel(ctx))
	defer abort(nil)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(n.life.stopping, cancel)()
	left := make(chan struct{})
	cancelLeave := context.AfterFunc(ctx, func() {
		defer close(left)
		n.leave(leaving)
	})
	select {
	case <-left:
		return false, n.Healthy()
	case err = <-n.life.failed:
	case <-n.cfg.hooks.Kill:
	}
	abort(errStopped)
	if !cancelLeave() {
		<-left
	}
	if killed = syncutil.IsClosed(n.cfg.hooks.Kill); !killed {
		n.log.Error("node failed and is stopping", "err", err)
		n.stopAfterFailure()
	}
	return killed, err
}

// markDraining has everybody see that the instance takes nothing new. It waits
// a little for that; without a leader it goes on trying until ctx ends, and
// closes done then.
func (n *Node) markDraining(ctx context.Context) (done <-chan struct{}) {
	ended := make(chan struct{})
	if _, ok := n.View().Instance(n.ident.InstanceID); !ok {
		close(ended)
		return ended
	}
	go func() {
		defer close(ended)
		_, err := n.Submit(ctx, &fsm.MarkInstance{InstanceId: n.ident.InstanceID, Mark: fsm.MarkDrain, Reason: "node is leaving", By: n.ident.ID})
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

// awaitRuns waits until all runs have returned, for as long as that takes. It
// returns false if giveUp is closed before.
func (n *Node) awaitRuns(giveUp <-chan struct{}) bool {
	idle := n.lease.Runs.Idle()
	if n.cfg.hooks.Defects.DrainForgets && len(n.Runs()) == 1 {
		return true
	}
	tick := time.NewTicker(runsLogInterval)
	defer tick.Stop()
	for {
		select {
		case <-idle:
			return true
		case <-tick.C:
			for _, r := range n.Runs() {
				n.log.Warn("waiting for a run to return", "key", r.Key, "token", r.Token, "stuck_for", r.StuckFor)
			}
		case <-giveUp:
			return false
		}
	}
}

// stopAfterFailure is the end of a node that can't go on: it is cut off from the others, so
// that its session ends by the clock and its work with it.
func (n *Node) stopAfterFailure() {
	n.markClosing()
	n.setReady(n.Healthy())
	_ = n.raft.Stop()
	_ = n.unbind()
	n.awaitRuns(n.cfg.hooks.Kill)
}

// orphanCheck is whether anything of earlier starts may still run.
type orphanCheck struct {
	mu   sync.Mutex // held while that is found out
	done bool
	none bool
}

// restartProved tells whether every process of the node's earlier starts is
// gone: the same kernel, the same folder, and nothing left of what they spawned.
func (n *Node) restartProved(context.Context) bool {
	ok, why := n.ident.SameHost()
	ok = ok || n.cfg.hooks.Defects.CopyProof
	l := &n.life.orphans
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

// killOrphans kills and awaits what earlier starts have left.
func killOrphans(dir string, limit time.Duration) ([]guard.Orphan, error) {
	left, err := guard.Leftovers(dir, limit)
	if errors.Is(err, guard.ErrUnsupported) {
		return nil, nil // no guard, so nothing was spawned through one
	}
	return left, err
}

// retryBind tells whether binding may work later: the port is taken, or the
// address not there yet.
func retryBind(err error) bool {
	return errors.Is(err, syscall.EADDRINUSE) || errors.Is(err, syscall.EADDRNOTAVAIL)
}
