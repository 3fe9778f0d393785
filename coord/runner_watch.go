package coord

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/base/stall"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/base/usercode"
	"github.com/miwnode/miwnode/internal/hook/runwatch"
)

// hang tells the stop controller that a run is hung.
type hang struct {
	cause error // a *stalledRun, or the cause of a cancellation that the work has ignored
	exit  bool  // overrides StuckConfig.WhileHeld
}

// stalledRun is the failure of a run that exceeded its stall timeout.
type stalledRun struct {
	timeout  time.Duration
	external bool   // see runwatch.External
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

// Stalls implements runwatch.Run.
func (e *run) Stalls(timeout time.Duration) (returned func()) {
	if timeout == 0 {
		return func() {}
	}
	e.lease.pulse.Take() // it may be left from an earlier run
	return e.watch(func(calling context.Context) *hang {
		if !stall.Wait(calling.Done(), timeout, e.lease.pulse.Take) {
			return nil
		}
		if e.expiring.Load() { // cancelled work keeps its kill timeout
			select {
			case <-calling.Done():
				return nil
			case <-e.ctx.Done():
			}
		}
		s := &stalledRun{timeout: timeout, external: e.external.Load()}
		if !s.external {
			s.stack = e.stack()
		}
		return &hang{cause: s}
	})
}

// Cancellation implements runwatch.Run.
func (e *run) Cancellation(ctx context.Context, exit bool) (returned func()) {
	return e.watch(func(calling context.Context) *hang {
		select {
		case <-calling.Done():
			return nil
		case <-ctx.Done():
		}
		// If the whole run was cancelled, the stop controller has started its own kill timeout.
		if e.ctx.Err() != nil && !exit {
			return nil
		}
		e.expiring.Store(true)
		defer e.expiring.Store(false)
		if e.lease.grant.session.monitor.sleepRunning(calling, e.r.cfg.Drain.KillTimeout+e.killMargin()) != nil {
			return nil
		}
		return &hang{cause: context.Cause(ctx), exit: exit}
	})
}

// External implements runwatch.Run.
func (e *run) External() { e.external.Store(true) }

// OnlyExternal implements runwatch.Run.
func (e *run) OnlyExternal() { e.noGoCode.Store(true) }

// SawDrain implements runwatch.Run.
func (e *run) SawDrain() bool {
	watches := e.lease.watched.Load() || e.drainable != nil || e.r.cfg.Hooks.Stopping != nil
	return watches && syncutil.IsClosed(e.lease.draining)
}

// WokenByDrain implements runwatch.Run.
func (e *run) WokenByDrain() bool { return e.lease.woken.Load() || e.CutShort() }

// CutShort implements runwatch.Run.
func (e *run) CutShort() bool { return e.lease.cutShort.Load() }

// Grant implements runwatch.Run.
func (e *run) Grant() *runwatch.Grant { return runwatch.GrantOf(e.lease.ctx) }

// killMargin returns how long after the kill timeout the run counts as stuck. External work is
// killed only at that timeout, and needs time to end.
func (e *run) killMargin() time.Duration {
	if e.external.Load() {
		return e.r.c.StopBudget()
	}
	return 0
}

// watch makes the calling goroutine the one whose stack is reported, and runs detect beside it
// until returned is called. It passes a result of detect to the stop controller, in which case the
// run is cancelled by the time that returned returns.
func (e *run) watch(detect func(calling context.Context) *hang) (returned func()) {
	outer := e.goroutine.Swap(new(usercode.Current()))
	calling, cancel := context.WithCancel(context.Background())
	var watcher sync.WaitGroup
	watcher.Go(func() {
		if h := detect(calling); h != nil && calling.Err() == nil {
			select {
			case e.hung <- *h:
				<-e.ctx.Done()
			case <-calling.Done():
			}
		}
	})
	return func() {
		cancel()
		watcher.Wait()
		e.goroutine.Store(outer)
	}
}
