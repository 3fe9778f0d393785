package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/miwnode/miwnode/internal/base/stall"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/base/usercode"
)

const (
	// stuckAfter is how long stalled work may take to stop before it is reported as stuck.
	stuckAfter = time.Second
	// stuckRetry is the time between attempts to report that to a node that refuses it.
	stuckRetry = 10 * time.Second
	// takeoverPoll is the longest time between the keep-alives of a member with a stall timeout.
	// They tell it of the workloads that have stalled elsewhere.
	takeoverPoll = 500 * time.Millisecond
)

// WithStallTimeout cancels the lease's context with ErrStalled if [Lease.Heartbeat] is not called
// for d, which must be at least 100ms. Zero means no limit.
//
// The lease stays held until Release, which then reports a failure with the stack of the goroutine
// that called Acquire. If that takes more than a second, the cluster lists the lease as stuck.
func WithStallTimeout(d time.Duration) AcquireOption {
	return func(a *acquisition) { a.stallTimeout = d }
}

// Heartbeat reports that the work is making progress; see [WithStallTimeout] and
// [Member].StallTimeout. It sends no request, and is cheap enough for an inner loop.
func (l *Lease) Heartbeat() { l.pulse.Beat() }

// Sleep waits for d, and reports whether the work should continue. It returns false as soon as
// the lease is draining or has ended, or ctx is done. The stall timeout is suspended during the
// wait and restarts after it, so call Sleep only from the goroutine that does the work.
func (l *Lease) Sleep(ctx context.Context, d time.Duration) bool {
	return l.pulse.Sleep(d, l.Valid, [4]<-chan struct{}{ctx.Done(), l.ctx.Done(), l.draining})
}

func checkStallTimeout(d time.Duration) error {
	if err := stall.Check(d); err != nil {
		return &Error{Code: "invalid_argument", Message: fmt.Sprintf("the stall timeout is %v: %v", d, err)}
	}
	return nil
}

// watch enforces a stall timeout, unless it is 0, on the work of the calling goroutine. The caller
// must close stopped when the work has stopped.
func (l *Lease) watch(timeout time.Duration, stopped <-chan struct{}) {
	if timeout == 0 {
		return
	}
	worker := usercode.Current()
	ctx, cancel := context.WithCancel(l.s.ctx)
	go func() {
		defer cancel()
		select {
		case <-stopped:
		case <-ctx.Done():
		}
	}()
	go func() {
		if !stall.Wait(ctx.Done(), timeout, l.pulse.Take) {
			return
		}
		cause := stall.Cause(timeout)
		if !l.cancelStalled(cause, worker.Stack()) {
			// The cluster would count a report that begins with "stalled: " as a failure.
			cause = fmt.Errorf("no heartbeat for %v while stopping", timeout)
		}
		if syncutil.Sleep(ctx, stuckAfter) == nil {
			l.reportStuck(ctx, cause, worker.Stack())
		}
	}()
}

// cancelStalled cancels the work as failed, unless it has been cancelled for another reason. The
// lease is still renewed, because the work may be alive.
func (l *Lease) cancelStalled(cause error, stack string) (cancelled bool) {
	c := l.s.c
	c.mu.Lock()
	defer c.mu.Unlock()
	if l.ctx.Err() != nil {
		return false
	}
	l.failure = describeStall(cause, stack)
	l.cancel(cause)
	l.drain(cause)
	c.cfg.Logger.Warn("run stalled", "key", l.key, "token", l.token, "error", cause, "stack", stack)
	return true
}

// describeStall returns the text of the failure, as one line.
func describeStall(cause error, stack string) string {
	return fmt.Sprintf("%v, at %.512s", cause, usercode.Summary(stack))
}

// reportStuck marks the lease as stuck in the cluster. It repeats a report that fails, for example
// because a proxy refuses it.
func (l *Lease) reportStuck(ctx context.Context, cause error, stack string) {
	c := l.s.c
	c.cfg.Logger.Error("stalled run ignores its cancellation; end the process to let the work move", "key", l.key, "token", l.token, "stack", stack)
	body := stuckRequest{Key: l.key, Token: l.token, SessionID: l.s.id, Detail: fmt.Sprintf("%s\n%.8192s", describeStall(cause, stack), stack)}
	for {
		_, err := c.do(ctx, request{method: "POST", path: "/v1/leases/stuck", body: body, retry: always}, nil)
		if err == nil || errors.Is(err, ErrLost) || codeOf(err) == "stale_token" || syncutil.Sleep(ctx, stuckRetry) != nil {
			return
		}
	}
}
