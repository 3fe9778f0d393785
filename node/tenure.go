package node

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

// gaveUp is the error of a call that changed nothing and whose ctx ended.
func gaveUp(ctx context.Context, what string) error {
	return &endedError{error: fsm.Errorf(fsm.CodeNoQuorum, "%s", what), cause: context.Cause(ctx)}
}

// endedError is a refusal whose reason is the end of the caller's context; it
// matches both.
type endedError struct {
	error
	cause error
}

func (e *endedError) Unwrap() []error { return []error{e.error, e.cause} }
func (e *endedError) Error() string   { return e.error.Error() + ": " + e.cause.Error() }

// retryPause waits before another try: until the leader changes, at the latest for a
// short while with jitter that grows with the tries.
func retryPause(ctx context.Context, c clock.Clock, lead leadership, try int) error {
	a := c.NewTimer()
	defer a.Stop()
	a.SetAt(c.Boot() + backOff(try))
	select {
	case <-a.C():
		return nil
	case <-lead.Changed():
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// backOff is 20 ms, doubled with each try up to 320 ms, half of it random.
func backOff(try int) time.Duration {
	d := 20 * time.Millisecond << min(try, 4)
	return d/2 + rand.N(d/2)
}

// tenure is a context that ends whenever the known leader changes: what was sent
// to the former one need not be waited for.
type tenure struct {
	lead leadership

	mu     sync.Mutex
	ctx    context.Context
	cancel context.CancelCauseFunc
}

var errNewLeader = errors.New("the leader has changed")

func newTenure(lead leadership) *tenure {
	r := &tenure{lead: lead}
	r.ctx, r.cancel = context.WithCancelCause(context.Background())
	return r
}

func (r *tenure) context() context.Context {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.ctx
}

// watch follows the leader until ctx ends, which ends the last tenure.
func (r *tenure) watch(ctx context.Context) {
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
			r.cancel(errNewLeader)
			r.ctx, r.cancel = context.WithCancelCause(context.Background())
			r.mu.Unlock()
		}
	}
}

// errNotLeader is the refusal of a node that does not lead, or not yet.
func errNotLeader() error {
	return fsm.Errorf(fsm.CodeNotReady, "this node does not lead, or has not applied its barrier yet")
}

var errSlowLeader = errors.New("the leader did not answer in time")

// notSent marks an error of our own as transport.ErrNotSent.
type notSent struct{ error }

func (e notSent) Unwrap() error { return e.error }

func (e notSent) Is(target error) bool { return target == transport.ErrNotSent }
