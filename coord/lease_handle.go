package coord

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/asynclog"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/lease"
)

// handle holds the additional state of a Lease returned by Acquire.
type handle struct {
	lease       *Lease
	log         *slog.Logger
	stopLevel   slog.Level // of the record that it was asked to stop
	requestLock bool
	owner       *grant // set for the lock of a run
	run         *lease.Run
	releasing   chan struct{} // closed by the first Release
	// acquiredAt is the stack of the Acquire call, reported if the lease is not released in
	// time.
	acquiredAt []uintptr

	once    sync.Once
	watcher sync.WaitGroup // the goroutine that runs watch

	mu    sync.Mutex // held during a release attempt
	tried bool       // a release was sent and its outcome is unknown
	done  bool
	err   error // the result, once done
}

func (h *handle) released() bool {
	return syncutil.IsClosed(h.releasing)
}

func (h *handle) release(ctx context.Context) error {
	l := h.lease
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.done {
		return h.err
	}
	first := false
	h.once.Do(func() {
		first = true
		if h.requestLock && l.yields() {
			l.c.Holder().Locks.Yield(l.grant.requested)
		}
		h.run.Finished()
		l.cancel(ErrReleased)
		close(h.releasing)
		h.watcher.Wait()
	})

	limit := releaseTimeout
	if l.session.Ending().Err() != nil {
		limit = lostReleaseTimeout
	}
	if deadline, ok := ctx.Deadline(); ok {
		if left := time.Until(deadline); left > 0 {
			limit = min(limit, left)
		}
	}
	defer asynclog.Wait(h.log, reportTimeout)
	untilLost, stop := h.untilLost(ctx, l.session)
	err := l.grant.release(untilLost, limit, nil)
	stop()
	switch {
	case err == nil:
		h.done = true
	case errors.Is(err, fsm.ErrStaleToken), errors.Is(err, fsm.ErrSessionExpired):
		h.done = true
		if h.tried { // an earlier attempt, or the node's retry, released it
			err = nil
		} else {
			err = fsm.Errorf(fsm.CodeStaleToken, "the grant with token %d had already ended", l.grant.token)
		}
	}
	h.tried, h.err = true, err
	if first {
		// Drop the claim last. The node then releases the grant if this attempt failed.
		h.run.Returned()
		l.unclaim()
	}
	return err
}

// untilLost returns a context that ignores the cancellation of ctx, but ends when work has only the stop
// budget left. A run that waited for a release without a quorum would exceed that, and end the process.
func (h *handle) untilLost(ctx context.Context, s *lease.Session) (_ context.Context, stop func()) {
	until := within(context.WithoutCancel(ctx))
	giveUp := func() { until.cancel(context.DeadlineExceeded) }
	if !syncutil.IsClosed(s.Ended()) {
		until.stops = append(until.stops, context.AfterFunc(s.Ending(), giveUp))
	}
	if h.owner != nil { // the run may have another session than its lock
		until.stops = append(until.stops, context.AfterFunc(h.owner.ctx, func() {
			if errors.Is(context.Cause(h.owner.ctx), ErrLost) {
				giveUp()
			}
		}))
	}
	return until, until.end
}

// watch runs the stopController of the lease until it is released.
func (h *handle) watch(stuck StuckConfig) {
	if h.released() {
		return
	}
	l := h.lease
	if l.c.Holder().Draining() { // every lock of a drained replica is asked to stop
		h.stopLevel = slog.LevelDebug
	}
	sc := &stopController{lease: l, target: h, log: h.log, stuck: stuck.withDefaults(l.c, PolicyReport)}
	defer sc.begin()()
	sc.check()
	var ownerEnded <-chan struct{}
	if h.owner != nil {
		ownerEnded = h.owner.ctx.Done()
	}
	for {
		switch sc.next(h.releasing, ownerEnded, nil) {
		case workDone:
			return
		case stopRequested:
			if ownerEnded = nil; drainTimedOut(h.owner.ctx) {
				sc.cancelRun(context.Cause(h.owner.ctx))
			}
		}
	}
}

// current implements stopTarget. Only the caller knows whether it still works, until it releases.
func (h *handle) current() (run *lease.Run, busy bool) { return h.run, true }

func (h *handle) stopping(cause error) { h.logCause(h.stopLevel, "lease holder asked to stop", cause) }

func (h *handle) cancelled(cause error) {
	h.run.Finished() // the caller must not act after the context is cancelled
	h.logCause(slog.LevelDebug, "lease context cancelled", cause)
}

func (h *handle) lost(cause error) {
	h.logCause(lossLevel(h.lease.session, cause), "lease lost", cause)
}

func (h *handle) stuck(s StuckRun, _ Policy, _ *stalledRun) (recorded <-chan struct{}) {
	attrs := append(s.attrs(), slog.String("key", s.Key), slog.Bool("lost", s.Lost))
	h.log.LogAttrs(context.Background(), slog.LevelError, "lease has not been released in time", attrs...)
	return nil
}

func (h *handle) logCause(level slog.Level, msg string, cause error) {
	h.log.LogAttrs(context.Background(), level, msg, slog.String("key", h.lease.Key()), slog.Uint64("token", h.lease.Token()), slog.Any("cause", cause))
}
