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
	c := &LeaderContext{lead: lead}
	c.ctx, c.cancel = context.WithCancelCause(context.Background())
	return c
}

func (c *LeaderContext) Context() context.Context {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.ctx
}

// Watch follows the leader until ctx ends, which ends the last tenure.
func (c *LeaderContext) Watch(ctx context.Context) {
	changed := c.lead.Changed()
	leader := c.lead.Leader()
	for {
		select {
		case <-changed:
		case <-ctx.Done():
			c.mu.Lock()
			c.cancel(context.Cause(ctx))
			c.mu.Unlock()
			return
		}
		changed = c.lead.Changed()
		if now := c.lead.Leader(); now != leader {
			leader = now
			c.mu.Lock()
			c.cancel(ErrNewLeader)
			c.ctx, c.cancel = context.WithCancelCause(context.Background())
			c.mu.Unlock()
		}
	}
}
