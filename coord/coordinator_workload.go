package coord

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/cancelcause"
	"github.com/miwnode/miwnode/internal/base/usercode"
)

// localWorkload tracks a workload that this instance is running or preparing. Only the
// coordinatorLoop goroutine may access it.
type localWorkload struct {
	workload *Workload
	runner   *Runner
	ctx      context.Context // passed to Prepare
	cancel   context.CancelFunc

	token     uint64 // token of the current grant, or 0
	lastToken uint64 // token of the previous grant
	measured  measuredGrant

	preparing    bool
	ready        bool       // Prepare has returned
	prepareErr   error      // the result of Prepare
	reported     nomination // the nomination for which that result was reported
	cancelReport func()     // stops the retries of that report
}

// nomination identifies one occasion on which a session was named successor. There can be
// several under one token, and the replica may skip the states between them.
type nomination struct {
	session  string
	revision uint64
}

// busy reports whether the workload is being handled under a grant.
func (lw *localWorkload) busy() bool { return lw.token != 0 }

// reconcile compares the local state of a workload with the replica, and starts, prepares or
// closes it accordingly.
func (cl *coordinatorLoop) reconcile(v *fsm.View, workload string) {
	if cl.session == nil {
		return
	}
	l, _ := v.Lease(fsm.WorkloadKey(cl.name, workload))
	if l != nil && (l.Group != cl.name || l.State == fsm.Barred) {
		l = nil
	}
	lw := cl.local[workload]
	switch {
	case l != nil && l.SessionID == cl.session.ID():
		switch {
		case lw != nil && (lw.token != 0 || lw.lastToken == l.Token): // already starting, running or being released
		case cl.session.Ending().Err() != nil: // session lost: its expiry, or the node, releases the grant
		case cl.stopped:
			cl.decline(l)
		default:
			if lw = cl.open(workload); lw != nil {
				cl.begin(lw, l)
			} else if l.State != fsm.Held {
				cl.decline(l) // the workload was removed right after the grant
			}
		}
	case lw != nil && lw.token != 0: // the lease has ended; ended reconciles again
	case l != nil && l.Note.To == cl.c.InstanceID() && !cl.stopped && cl.cfg.Prepare != nil:
		if lw = cl.open(workload); lw != nil {
			cl.prepare(lw, l)
		}
	case lw != nil:
		cl.close(lw)
	}
}

// open returns the localWorkload for a key, creating it if necessary. It returns nil if this
// instance does not know the workload, as when a removal has not yet reached the cluster.
func (cl *coordinatorLoop) open(workload string) *localWorkload {
	if lw := cl.local[workload]; lw != nil {
		return lw
	}
	w := cl.find(workload)
	if w == nil {
		cl.ignored = true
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

// newRunner returns the Runner of a workload. It does not queue for its key.
func (c *Coordinator) newRunner(w *Workload) *Runner {
	cfg := RunnerConfig{
		Name: w.name(), RestartDelay: c.cfg.RestartDelay, StallTimeout: c.cfg.StallTimeout, Stuck: c.cfg.Stuck, Logger: c.log,
		Drain: DrainConfig{Timeout: c.cfg.DrainTimeout, KillTimeout: c.cfg.KillTimeout},
	}
	if cfg.RestartDelay == 0 {
		cfg.RestartDelay = -1
	}
	if c.cfg.Drainable != nil {
		cfg.Drain.Drainable = func() Drainable { return c.cfg.Drainable(c.latest(w)) }
	}
	if c.cfg.Prepare != nil {
		cfg.Prepare = func(ctx context.Context) error { return c.prepareWithTimeout(ctx, c.latest(w)) }
	}
	key := fsm.WorkloadKey(c.name, w.Key)
	if c.cfg.Hooks != nil {
		usercode.Logged(c.log.With(slog.String("key", key)), "Hooks", func() { cfg.Hooks = c.cfg.Hooks(*w) })
	}
	r := newRunner(c.c, key, func(ctx context.Context, l *Lease) error { return c.run(ctx, c.latest(w), l) }, cfg.withDefaults(c.c, key))
	r.planned, r.graceful = true, func() bool { return c.graceful(w.Key) }
	r.preparer.limit = max(c.cfg.PrepareTimeout, c.cfg.PrepareTimeout+c.cfg.KillTimeout) // the sum may overflow
	r.waitsForHandover = func() bool { return c.handsOver(w.Key) }
	return r
}

// latest returns w as this instance now declares it, or w itself if it does not.
func (c *Coordinator) latest(w *Workload) Workload {
	return *cmp.Or(c.declared.Load().workloads[w.Key], w)
}

// prepareWithTimeout calls Prepare once. Its error is stored in the replicated state.
func (c *Coordinator) prepareWithTimeout(ctx context.Context, w Workload) error {
	ctx, cancel := context.WithTimeoutCause(ctx, c.cfg.PrepareTimeout, cancelcause.DeadlineExceeded(fmt.Errorf("not ready within %v", c.cfg.PrepareTimeout)))
	defer cancel()
	err := c.cfg.Prepare(ctx, w)
	if err != nil && ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

// close forgets the workload. Its goroutines finish in the background, before Run returns.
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
	g := &grant{c: cl.c, key: l.Key, holder: l.Holder, token: l.Token, session: cl.session, unclaim: cl.c.Holder().Runs.Claim(l.Key, l.Holder)}
	lw.measured = measuredGrant{counter: &g.load, sampledAt: time.Now()}
	cl.wg.Go(func() {
		lw.runner.hold(cl.runs, g)
		cl.post(func() { cl.ended(lw) })
	})
}

// ended is called after the attempt to release the lease.
func (cl *coordinatorLoop) ended(lw *localWorkload) {
	lw.lastToken, lw.token = lw.token, 0
	lw.ready, lw.reported = false, nomination{}
	lw.runner.set(func(st *Status) { st.State, st.Token = StateWaiting, 0 })
	if cl.session == nil {
		cl.close(lw)
		return
	}
	cl.reconcile(cl.c.View(), lw.workload.Key)
	if cl.stopped && cl.local[lw.workload.Key] == lw && lw.token == 0 {
		cl.close(lw) // if the release failed, the node releases the grant
	}
}

// decline releases a grant without running it, because the instance is leaving or the workload
// was removed. The release can be applied at any later time, so the grant must be one that
// grant.admit refuses, or become one when this loop leaves the group.
func (cl *coordinatorLoop) decline(l *fsm.Lease) {
	cl.wg.Go(func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(cl.runs), releaseTimeout)
		defer cancel()
		_, _ = cl.c.Submit(ctx, &fsm.Release{Key: l.Key, Token: l.Token, SessionId: l.SessionID}) // on failure the node releases the unclaimed grant
	})
}

// prepare calls Prepare for a workload that is moving here and reports the result to the
// cluster.
func (cl *coordinatorLoop) prepare(lw *localWorkload, l *fsm.Lease) {
	named := nomination{cl.session.ID(), l.ChangedRevision}
	if lw.reported != (nomination{}) && lw.reported != named {
		lw.cancelReport()
		lw.ready, lw.reported = lw.prepareErr == nil, nomination{}
	}
	switch {
	case lw.preparing:
	case !lw.ready:
		lw.preparing = true
		lw.runner.set(func(st *Status) { st.State = StatePreparing })
		done := lw.runner.preparer.call() // start it here, so that a later close waits for it and Forget follows Prepare
		cl.wg.Go(func() {
			err := lw.runner.preparer.outcome(lw.ctx, done)
			cl.post(func() { cl.prepared(lw, err) })
		})
	case l.State == fsm.Held && lw.reported != named:
		ctx, cancelReport := context.WithCancel(lw.ctx)
		lw.reported, lw.cancelReport = named, cancelReport
		op := &fsm.Prepared{Group: cl.name, Workload: lw.workload.Key, Token: l.Token, SessionId: cl.session.ID(), Ok: lw.prepareErr == nil}
		if lw.prepareErr != nil {
			op.Message = fsm.Clip(fmt.Sprint(lw.prepareErr), fsm.MaxFailureBytes)
		}
		cl.wg.Go(func() {
			defer cancelReport()
			cl.submitWithRetry(ctx, op) // only this report completes the move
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
