package coord

import (
	"context"
	"errors"
	"sync"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/cancelcause"
)

// UntilDrain returns a context that is like ctx, but is also cancelled when the work is asked to
// finish or the lease ends. Pass it to code that watches only its context, which would otherwise
// delay every deploy by the drain timeout:
//
//	return consume(l.UntilDrain(ctx))
//
// After a request to finish, such as a drain, a shutdown, a pause, a graceful move or the reload of a
// worker, context.Cause matches fsm.ErrDraining and context.Canceled, and states the reason. Work that
// returns this cause or the context's error has stopped cleanly. If ctx or the lease ends first, the
// cause is theirs. The lease stays valid during a drain, so use ctx itself for a last
// [Lease.Checkpoint] or [Lease.Record].
//
// A call counts as one of [Lease.Draining]. A scheduled run whose context is cancelled in this way
// counts as lost, whatever it returns. So that it can complete, a move waits for its end, and a drain
// waits for up to half of the drain timeout if another replica can take the schedule.
//
// The context needs no cancel function, and repeated calls with the same ctx share their resources.
// On a nil Lease, UntilDrain returns ctx.
func (l *Lease) UntilDrain(ctx context.Context) context.Context {
	if l == nil {
		return ctx
	}
	l.Draining()
	key := ctx.Done()
	all := &l.untilDrain
	all.mu.Lock()
	defer all.mu.Unlock()
	cause := l.finishCause(ctx)
	if shared := all.live[key]; shared != nil && cause == nil {
		if shared.Done() == ctx.Done() {
			return ctx
		}
		return drainContext{shared, ctx}
	}
	shared, cancel := context.WithCancelCause(ctx)
	if cause != nil {
		cancel(cause)
		return shared
	}
	if all.live == nil {
		all.live = map[<-chan struct{}]context.Context{}
	}
	own := shared.Done() // for calls with the result
	all.live[key], all.live[own] = shared, shared
	go func() {
		cancel(l.awaitFinish(ctx))
		all.mu.Lock()
		defer all.mu.Unlock()
		delete(all.live, key)
		delete(all.live, own)
	}()
	return shared
}

// drainContexts holds the contexts of UntilDrain that are not done. Nobody cancels one that is no
// longer needed, so all calls whose contexts would end together share one.
type drainContexts struct {
	mu   sync.Mutex
	live map[<-chan struct{}]context.Context // by the Done channel of the caller's context
}

// drainContext has the cancellation of a shared context, and the values of its own parent.
type drainContext struct {
	context.Context
	parent context.Context
}

func (c drainContext) Value(key any) any {
	// Package context finds the cause, and attaches children without a goroutine, through a private
	// key for which a cancellable context returns itself.
	if v := c.Context.Value(key); v == c.Context {
		return v
	}
	return c.parent.Value(key)
}

// awaitFinish waits until finishCause is not nil, and returns it.
func (l *Lease) awaitFinish(ctx context.Context) error {
	select {
	case <-ctx.Done():
	case <-l.ctx.Done():
	case <-l.drain.Done():
	}
	if cause := l.finishCause(ctx); cause != nil {
		return cause
	}
	select { // a stop without a drain cancels l.drain just before it cancels the lease
	case <-ctx.Done():
	case <-l.ctx.Done():
	}
	return l.finishCause(ctx)
}

// finishCause returns the cause with which to cancel a context of UntilDrain that derives from ctx,
// or nil. If that is a drain, it notes that the run was cut short.
func (l *Lease) finishCause(ctx context.Context) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if cause := context.Cause(l.drain); errors.Is(cause, fsm.ErrDraining) {
		l.cutShort.Store(true)
		return cause
	}
	return context.Cause(l.ctx)
}

func askedToFinish(reason string) error {
	return cancelcause.Canceled(fsm.Errorf(fsm.CodeDraining, "the work was asked to finish: %s", reason))
}
