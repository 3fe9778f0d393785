package coord

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/miwnode/miwnode/internal/base/stall"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/base/usercode"
	"github.com/miwnode/miwnode/internal/shared/work"
)

// timeoutGrace is added to the kill timeout of a call that has timed out.
const timeoutGrace = time.Second

// hang tells the stop controller that a call is hung.
type hang struct {
	cause error // a *stalledRun, or the cause of a cancellation that the work has ignored
	exit  bool  // overrides StuckConfig.WhileHeld
}

// stalledRun is the failure of a run that exceeded its stall timeout.
type stalledRun struct {
	timeout  time.Duration
	external bool   // the work is not Go code
	stack    string // before the cancellation; empty if external
}

func (s *stalledRun) Error() string {
	if s.external {
		return s.Unwrap().Error()
	}
	return fmt.Sprintf("%v, at %s", s.Unwrap(), usercode.Summary(s.stack))
}

func (s *stalledRun) Unwrap() error { return stall.Cause(s.timeout) }

func checkStallTimeout(d time.Duration) error {
	if err := stall.Check(d); err != nil {
		return fmt.Errorf("StallTimeout is %v: %w", d, err)
	}
	return nil
}

// watch starts the goroutines that the options of the call need. They end when calling is done.
func (c *call) watch(calling context.Context) {
	if c.StallTimeout > 0 {
		c.lease.pulse.Take() // it may be left from an earlier call
		c.watchers.Go(func() { c.report(calling, c.awaitStall(calling)) })
	}
	// Any other call is canceled only with the whole run, which the stop controller times itself.
	if c.Timeout > 0 || c.Reload != nil || c.ExitWhenStuck {
		c.watchers.Go(func() {
			c.drainOnReload(calling)
			c.report(calling, c.awaitIgnoredCancel(calling))
		})
	}
}

// report passes h, unless it is nil, to the stop controller, and waits until that has canceled the run.
func (c *call) report(calling context.Context, h *hang) {
	if h == nil || calling.Err() != nil {
		return
	}
	select {
	case c.lease.hung <- *h:
		<-c.lease.ctx.Done()
	case <-calling.Done():
	}
}

// awaitStall returns when the function has stalled, or nil when it has returned.
func (c *call) awaitStall(calling context.Context) *hang {
	l := c.lease
	if !stall.Wait(calling.Done(), c.StallTimeout, l.pulse.Take) {
		return nil
	}
	if l.callCanceled.Load() { // canceled work keeps its kill timeout
		select {
		case <-calling.Done():
			return nil
		case <-l.ctx.Done():
		}
	}
	s := &stalledRun{timeout: c.StallTimeout, external: l.code() != work.GoCode}
	if !s.external {
		s.stack = l.stack()
	}
	return &hang{cause: s}
}

// drainOnReload asks the function to finish after a reload, and cancels it after the drain timeout. It
// returns at once if something else ends the call.
func (c *call) drainOnReload(calling context.Context) {
	select {
	case <-c.Reload:
	case <-c.ctx.Done():
		return
	case <-calling.Done():
		return
	}
	c.lease.beginDrain(askedToFinish(cmp.Or(c.ReloadReason, "worker reloaded")))
	select {
	case <-time.After(c.lease.drainTimeout):
		c.cancel()
	case <-c.ctx.Done():
	case <-calling.Done():
	}
}

// awaitIgnoredCancel returns when the function has outlasted its context by the kill timeout, or nil
// when it has returned.
func (c *call) awaitIgnoredCancel(calling context.Context) *hang {
	l := c.lease
	select {
	case <-calling.Done():
		return nil
	case <-c.ctx.Done():
	}
	cause := context.Cause(c.ctx)
	if cause == c.timedOut {
		grace := within(calling, c.parent)
		_ = syncutil.Sleep(grace, timeoutGrace)
		grace.end()
	}
	// If the whole run was canceled, the stop controller has started its own kill timeout.
	if calling.Err() != nil || l.ctx.Err() != nil && !c.ExitWhenStuck {
		return nil
	}
	l.callCanceled.Store(true)
	defer l.callCanceled.Store(false)
	if l.c.Holder().SleepRunning(calling, l.stuckAfter()) != nil {
		return nil
	}
	return &hang{cause: cause, exit: c.ExitWhenStuck}
}
