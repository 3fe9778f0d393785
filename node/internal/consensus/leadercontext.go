package consensus

import (
	"context"
	"errors"
	"sync"
)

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
