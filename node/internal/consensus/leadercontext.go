package consensus

import (
	"context"
	"errors"
	"sync"
)

// LeaderContext provides a context that is cancelled when the known leader changes, so that
// calls to the previous leader stop waiting.
type LeaderContext struct {
	lead Leadership

	mu     sync.Mutex
	ctx    context.Context
	cancel context.CancelCauseFunc
}

// ErrNewLeader is the cause with which a LeaderContext is cancelled when the leader changes.
var ErrNewLeader = errors.New("the leader has changed")

// NewLeaderContext returns a LeaderContext. It follows lead only while Watch runs.
func NewLeaderContext(lead Leadership) *LeaderContext {
	c := &LeaderContext{lead: lead}
	c.ctx, c.cancel = context.WithCancelCause(context.Background())
	return c
}

// Context returns the context for the current leader.
func (c *LeaderContext) Context() context.Context {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.ctx
}

// Watch follows leader changes until ctx is done, then cancels the last context.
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
