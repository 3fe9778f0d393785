package coord

import (
	"context"
	"fmt"
	"runtime/debug"
	"sync/atomic"
	"time"
)

// Phases of a run.
const (
	starting int32 = iota // it may still be called off
	entered               // the function is being called
	aborted               // it will not be called
)

// run is one call of the function of a Runner. Its goroutine owns the fields
// below done until done is closed.
type run struct {
	r      *Runner
	lease  *Lease
	ctx    context.Context
	cancel context.CancelCauseFunc
	phase  atomic.Int32
	id     atomic.Uint64          // the node's number of the run, 0 before Begin
	gid    atomic.Pointer[string] // goroutine that calls the function
	done   chan struct{}

	drainable Drainable // set before the phase is entered
	begun     time.Time
	took      time.Duration
	err       error
}

// start begins a run of the function under the lease.
func (r *Runner) start(l *Lease) *run {
	e := &run{r: r, lease: l, done: make(chan struct{})}
	e.ctx, e.cancel = context.WithCancelCause(l.ctx)
	go e.do()
	return e
}

func (e *run) do() {
	defer close(e.done)
	id := goid()
	e.gid.Store(&id)
	if e.err = e.prepare(); e.err != nil {
		return
	}
	if e.r.cfg.Drain.Drainable != nil {
		e.err = e.guarded(func() error { e.drainable = e.r.cfg.Drain.Drainable(); return nil })
		if e.err != nil {
			return
		}
	}
	if !e.phase.CompareAndSwap(starting, entered) {
		e.err = errAborted
		return
	}
	e.begun = time.Now()
	e.r.started(e.lease)
	n := e.id.Load()
	e.lease.c.Started(n)
	defer e.lease.c.Finished(n)
	e.err = e.guarded(func() error { return e.r.work(e.ctx, e.lease) })
}

// prepare does everything that must be done before the function is called: it
// returns with the slot of the key taken, and the lease trusted.
func (e *run) prepare() error {
	if err := e.r.preparer.await(e.ctx); err != nil && e.ctx.Err() == nil {
		return fmt.Errorf("prepare: %w", err)
	}
	c, g := e.lease.c, e.lease.grant
	id, err := c.Begin(e.ctx, g.key, g.token)
	if err == nil {
		e.id.Store(id)
		err = g.session.ensureValid(e.ctx)
	}
	if e.ctx.Err() != nil {
		return errAborted
	}
	if err != nil {
		return fmt.Errorf("%w: %w", errBeginFailed, err)
	}
	if st, _ := g.status(c.View()); st == revoked || st == gone {
		return errAborted // whoever watches over the lease sees it, too
	}
	return nil
}

// guarded calls f and makes an error of a panic and of an ended goroutine. In
// the latter case it does not return; what it stores stays.
func (e *run) guarded(f func() error) (err error) {
	finished := false
	defer func() {
		if !e.begun.IsZero() {
			e.took = time.Since(e.begun)
		}
		if finished {
			return
		}
		if v := recover(); v != nil {
			err = &PanicError{Value: v, Stack: debug.Stack()}
			return
		}
		e.err = ErrGoexit
	}()
	err = f()
	finished = true
	return err
}

// abort calls the run off; it fails when the function has been entered.
func (e *run) abort() bool {
	return e.phase.CompareAndSwap(starting, aborted) || e.phase.Load() == aborted
}

func (e *run) wasEntered() bool { return e.phase.Load() == entered }

// inProgress tells whether the function was called and has not returned.
func (e *run) inProgress() bool {
	select {
	case <-e.done:
		return false
	default:
		return e.wasEntered()
	}
}

func (e *run) stack() string {
	if id := e.gid.Load(); id != nil {
		return stackOf(*id)
	}
	return "(not begun)"
}
