package protocol

import (
	"context"
	"errors"
	"sync"
	"time"
)

// LeaderContext provides a context that is cancelled when the known leader changes, so that
// calls to the previous leader stop waiting.
type LeaderContext struct {
	// UntilReplaced keeps the context while no leader is known, because the last one may only be
	// slow. Set it before the first use.
	UntilReplaced bool

	lead Leadership

	mu      sync.Mutex
	leader  string    // that ctx is for
	term    uint64    // in which ctx was created
	lostAt  time.Time // since when no leader is known; zero while one is
	ctx     context.Context
	cancel  context.CancelCauseFunc
	stopped bool // Watch has returned
}

// ErrNewLeader is the cause with which a LeaderContext is cancelled when the leader changes.
var ErrNewLeader = errors.New("the leader has changed")

// NewLeaderContext returns a LeaderContext. Its contexts are cancelled promptly only while Watch runs.
func NewLeaderContext(lead Leadership) *LeaderContext {
	c := &LeaderContext{lead: lead}
	c.ctx, c.cancel = context.WithCancelCause(context.Background())
	return c
}

// Context returns the context for the current leader. It reads the leader itself, because the
// caller may have noticed a change before Watch has.
func (c *LeaderContext) Context() context.Context {
	c.mu.Lock()
	defer c.mu.Unlock()
	leader, term := c.lead.Leader(), c.lead.Term()
	if leader != "" {
		c.lostAt = time.Time{}
	} else if c.lostAt.IsZero() {
		c.lostAt = time.Now()
	}
	changed := leader != c.leader
	if c.UntilReplaced {
		changed = leader != "" && (changed || term != c.term)
	}
	if changed && !c.stopped {
		c.cancel(ErrNewLeader)
		c.leader, c.term = leader, term
		c.ctx, c.cancel = context.WithCancelCause(context.Background())
	}
	return c.ctx
}

// Leader returns the leader that the latest context is for, and for how long no leader has been known.
func (c *LeaderContext) Leader() (id string, lostFor time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.lostAt.IsZero() {
		lostFor = time.Since(c.lostAt)
	}
	return c.leader, lostFor
}

// Watch follows leader changes until ctx is done, then cancels the last context.
func (c *LeaderContext) Watch(ctx context.Context) {
	for {
		changed := c.lead.Changed()
		c.Context()
		select {
		case <-changed:
		case <-ctx.Done():
			c.mu.Lock()
			c.stopped = true
			c.cancel(context.Cause(ctx))
			c.mu.Unlock()
			return
		}
	}
}
