package coord

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// localWorkload is a workload that is here, or for which this instance prepares. The
// owner of the shift owns it.
type localWorkload struct {
	workload *Workload
	runner   *Runner
	ctx      context.Context // of Prepare
	cancel   context.CancelFunc

	token         uint64 // of the grant that is dealt with, 0 for none
	lastToken     uint64 // of the one before
	recoveryTimer *time.Timer

	preparing    bool
	ready        bool       // Prepare was called, and has returned
	prepareErr   error      // what it returned
	reported     nomination // that was told of it
	cancelReport func()     // ends the repeats of that answer
}

// nomination is one time that a session was named the successor. Under one token
// there may be many, and a copy need not show what was between two.
type nomination struct {
	session  string
	revision uint64
}

// busy tells whether a grant is dealt with.
func (lw *localWorkload) busy() bool { return lw.token != 0 }

// reconcile compares a workload with the copy, and does what follows.
func (cl *coordinatorLoop) reconcile(v *fsm.View, workload string) {
	if cl.session == nil {
		return
	}
	l, _ := v.Lease(fsm.WorkloadKey(cl.group.Name, workload))
	if l != nil && (l.Group != cl.group.Name || l.State == fsm.Barred) {
		l = nil
	}
	lw := cl.local[workload]
	switch {
	case l != nil && l.SessionID == cl.session.id:
		switch {
		case lw != nil && (lw.token != 0 || lw.lastToken == l.Token): // it is on the way in, or out
		case cl.session.ending.Err() != nil: // lost: its end, or the node, gives it back
		case cl.stopped:
			cl.decline(l)
		default:
			if lw = cl.open(workload); lw != nil {
				cl.begin(lw, l)
			} else if cl.workloads == nil {
				cl.decline(l) // it was wanted for a moment
			}
		}
	case lw != nil && lw.token != 0: // its lease is over; it will come back here
	case l != nil && l.Note.To == cl.c.InstanceID() && !cl.stopped && cl.cfg.Prepare != nil:
		if lw = cl.open(workload); lw != nil {
			cl.prepare(lw, l)
		}
	case lw != nil:
		cl.close(lw)
	}
}

// open returns the post of a workload, nil if it is none of this instance's.
func (cl *coordinatorLoop) open(workload string) *localWorkload {
	if lw := cl.local[workload]; lw != nil {
		return lw
	}
	w := cl.find(workload)
	if w == nil {
		if cl.workloads != nil {
			cl.log.Warn("granted a workload that this instance did not declare; the node gives it back", slog.String("workload", workload))
		}
		return nil
	}
	lw := &localWorkload{workload: w, cancelReport: func() {}}
	lw.ctx, lw.cancel = context.WithCancel(context.WithoutCancel(cl.runs))
	lw.runner = cl.newRunner(w)
	lw.runner.preparer.ctx = lw.ctx
	cl.mu.Lock()
	cl.local[workload] = lw
	cl.mu.Unlock()
	return lw
}

// newRunner makes the Runner of a workload, which does not queue for its key.
func (c *Coordinator) newRunner(w *Workload) *Runner {
	cfg := RunnerConfig{
		Name: w.name(), RestartDelay: c.cfg.RestartDelay, Stuck: c.cfg.Stuck, Logger: c.log,
		Drain: DrainConfig{Timeout: c.cfg.DrainTimeout, KillTimeout: c.cfg.KillTimeout},
	}
	if cfg.RestartDelay == 0 {
		cfg.RestartDelay = -1
	}
	if c.cfg.Drainable != nil {
		cfg.Drain.Drainable = func() Drainable { return c.cfg.Drainable(*w) }
	}
	if c.cfg.Prepare != nil {
		cfg.Prepare = func(ctx context.Context) error { return c.prepareWithTimeout(ctx, *w) }
	}
	if c.cfg.Hooks != nil {
		cfg.Hooks = c.cfg.Hooks(*w)
	}
	key := fsm.WorkloadKey(c.group.Name, w.Key)
	r := newRunner(c.c, key, func(ctx context.Context, l *Lease) error { return c.run(ctx, *w, l) }, cfg.withDefaults(c.c, key))
	r.planned, r.graceful = true, c.graceful
	r.waitsForHandover = func() bool { return c.handsOver(w.Key) }
	return r
}

// prepareWithTimeout is one Prepare, bounded.
func (c *Coordinator) prepareWithTimeout(ctx context.Context, w Workload) error {
	ctx, cancel := context.WithTimeoutCause(ctx, c.cfg.PrepareTimeout, fmt.Errorf("not ready within %v", c.cfg.PrepareTimeout))
	defer cancel()
	err := c.cfg.Prepare(ctx, w)
	if err != nil && ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

// close gives the post up. What it started ends by itself, and before Run returns.
func (cl *coordinatorLoop) close(lw *localWorkload) {
	cl.mu.Lock()
	delete(cl.local, lw.workload.Key)
	cl.mu.Unlock()
	lw.cancel()
	cl.wg.Go(func() {
		lw.runner.preparer.work.Wait()
		if cl.cfg.Forget != nil {
			lw.runner.events.post(func() { cl.cfg.Forget(*lw.workload) })
		}
		lw.runner.background.Wait()
		lw.runner.events.flush()
	})
}

// begin runs the workload under the grant.
func (cl *coordinatorLoop) begin(lw *localWorkload, l *fsm.Lease) {
	lw.token = l.Token
	g := &grant{key: l.Key, holder: l.Holder, token: l.Token, session: cl.monitor.session(l.SessionID), unclaim: cl.c.Claim(l.Key, l.Holder)}
	cl.wg.Go(func() {
		lw.runner.hold(cl.runs, cl.monitor, g)
		cl.post(func() { cl.ended(lw) })
	})
	if g, ok := cl.c.View().Group(cl.group.Name); ok {
		if w, ok := g.Workload(lw.workload.Key); ok && w.Failure != nil {
			cl.watchRecovery(lw)
		}
	}
}

// ended is called when the lease was given up.
func (cl *coordinatorLoop) ended(lw *localWorkload) {
	lw.lastToken, lw.token = lw.token, 0
	lw.ready, lw.reported = false, nomination{}
	lw.runner.set(func(st *Status) { st.State, st.Token = StateWaiting, 0 })
	if lw.recoveryTimer != nil {
		lw.recoveryTimer.Stop()
		lw.recoveryTimer = nil
	}
	if cl.session == nil {
		cl.close(lw)
		return
	}
	cl.reconcile(cl.c.View(), lw.workload.Key)
	if cl.stopped && cl.local[lw.workload.Key] == lw && lw.token == 0 {
		cl.close(lw) // what could not be released, the node gives back
	}
}

// decline gives back what was granted to an instance that leaves, or is not to
// run any more.
func (cl *coordinatorLoop) decline(l *fsm.Lease) {
	cl.wg.Go(func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(cl.runs), releaseTimeout)
		defer cancel()
		_, _ = cl.c.Submit(ctx, &fsm.Release{Key: l.Key, Token: l.Token, SessionId: l.SessionID}) // else the node gives it back
	})
}

// prepare gets ready for a workload that is to come here, and says so.
func (cl *coordinatorLoop) prepare(lw *localWorkload, l *fsm.Lease) {
	named := nomination{cl.session.id, l.ChangedRevision}
	if lw.reported != (nomination{}) && lw.reported != named {
		lw.cancelReport()
		lw.ready, lw.reported = lw.prepareErr == nil, nomination{}
	}
	switch {
	case lw.preparing:
	case !lw.ready:
		lw.preparing = true
		lw.runner.set(func(st *Status) { st.State = StatePreparing })
		done := lw.runner.preparer.call() // here: a close that follows must find it, or Forget would come before Prepare
		cl.wg.Go(func() {
			err := lw.runner.preparer.outcome(lw.ctx, done)
			cl.post(func() { cl.prepared(lw, err) })
		})
	case l.State == fsm.Held && lw.reported != named:
		ctx, cancelReport := context.WithCancel(lw.ctx)
		lw.reported, lw.cancelReport = named, cancelReport
		op := &fsm.Prepared{Group: cl.group.Name, Workload: lw.workload.Key, Token: l.Token, SessionId: cl.session.id, Ok: lw.prepareErr == nil}
		if lw.prepareErr != nil {
			op.Message = fsm.Clip(lw.prepareErr.Error(), fsm.MaxFailureBytes)
		}
		cl.wg.Go(func() {
			defer cancelReport()
			cl.submitWithRetry(ctx, op) // nothing else ends the move
		})
	}
}

func (cl *coordinatorLoop) prepared(lw *localWorkload, err error) {
	if cl.local[lw.workload.Key] != lw {
		return
	}
	lw.preparing, lw.ready, lw.prepareErr = false, true, err
	cl.reconcile(cl.c.View(), lw.workload.Key)
}

// watchRecovery has the failure of a workload forgotten once it has run here
// for as long as the longest wait for another try.
func (cl *coordinatorLoop) watchRecovery(lw *localWorkload) {
	if lw.recoveryTimer != nil {
		return
	}
	token, session := lw.token, cl.session.id
	lw.recoveryTimer = time.AfterFunc(cl.planner.cfg.Backoff.Max, func() { cl.post(func() { cl.recovered(lw, token, session) }) })
}

func (cl *coordinatorLoop) recovered(lw *localWorkload, token uint64, session string) {
	if lw.token != token {
		return
	}
	lw.recoveryTimer = nil
	cl.wg.Go(func() {
		cl.submitWithRetry(lw.ctx, &fsm.ForgetFailure{Group: cl.group.Name, Workload: lw.workload.Key, Token: token, SessionId: session})
	})
}
