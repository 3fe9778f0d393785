package consensus

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node/internal/clock"
	"github.com/miwnode/miwnode/transport"
)

// Canceled is the error of a call that changed nothing and whose ctx ended.
func Canceled(ctx context.Context, what string) error {
	return &ContextError{Err: fsm.Errorf(fsm.CodeNoQuorum, "%s", what), Cause: context.Cause(ctx)}
}

// ContextError is a refusal whose reason is the end of the caller's context; it
// matches both.
type ContextError struct {
	Err   error
	Cause error
}

func (e *ContextError) Unwrap() []error { return []error{e.Err, e.Cause} }
func (e *ContextError) Error() string   { return e.Err.Error() + ": " + e.Cause.Error() }

// WaitRetry waits before another try: until the leader changes, at the latest for a
// short while with jitter that grows with the tries.
func WaitRetry(ctx context.Context, c clock.Clock, lead Leadership, try int) error {
	a := c.NewTimer()
	defer a.Stop()
	a.SetAt(c.Boot() + Backoff(try))
	select {
	case <-a.C():
		return nil
	case <-lead.Changed():
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Backoff is 20 ms, doubled with each try up to 320 ms, half of it random.
func Backoff(try int) time.Duration {
	d := 20 * time.Millisecond << min(try, 4)
	return d/2 + rand.N(d/2)
}

// LeaderContext is a context that ends whenever the known leader changes: what was sent
// to the former one need not be waited for.
type LeaderContext struct {
	lead Leadership

	mu     sync.Mutex
	ctx    context.Context
	cancel context.CancelCauseFunc
}

var ErrNewLeader = errors.New("the leader has changed")

func NewLeaderContext(lead Leadership) *LeaderContext {
	r := &LeaderContext{lead: lead}
	r.ctx, r.cancel = context.WithCancelCause(context.Background())
	return r
}

func (r *LeaderContext) Context() context.Context {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.ctx
}

// Watch follows the leader until ctx ends, which ends the last tenure.
func (r *LeaderContext) Watch(ctx context.Context) {
	changed := r.lead.Changed()
	leader := r.lead.Leader()
	for {
		select {
		case <-changed:
		case <-ctx.Done():
			r.mu.Lock()
			r.cancel(context.Cause(ctx))
			r.mu.Unlock()
			return
		}
		changed = r.lead.Changed()
		if now := r.lead.Leader(); now != leader {
			leader = now
			r.mu.Lock()
			r.cancel(ErrNewLeader)
			r.ctx, r.cancel = context.WithCancelCause(context.Background())
			r.mu.Unlock()
		}
	}
}

// NotLeaderError is the refusal of a node that does not lead, or not yet.
func NotLeaderError() error {
	return fsm.Errorf(fsm.CodeNotReady, "this node does not lead, or has not applied its barrier yet")
}

var ErrSlowLeader = errors.New("the leader did not answer in time")

// NotSent marks an error of our own as transport.ErrNotSent.
func NotSent(err error) error { return notSentError{err} }

type notSentError struct{ error }

func (e notSentError) Unwrap() error { return e.error }

func (e notSentError) Is(target error) bool { return target == transport.ErrNotSent }
