package coord

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// leaseHold is the time from a grant to its release: the runs under one token.
// The goroutine of Runner.Run owns it.
type leaseHold struct {
	r       *Runner
	lease   *Lease
	stopper *stopController
	run     *run             // under way, nil between two
	restart <-chan time.Time // until the next run
	id      uint64           // the node's number of the last run, until it was told that it returned
}

// holdResult says how a tenure ended by itself; all fields are zero when
// something else ended it.
type holdResult struct {
	completed bool  // a run returned nil, and the policy keeps nothing
	failure   error // a run failed
	ranWell   bool  // a run returned nil, or lasted: a new row of failures begins
	beginErr  error // the node could not begin a run
}

// hold runs the work under the grant until the grant ends, and releases it.
func (r *Runner) hold(ctx context.Context, mon *sessionMonitor, g *grant) holdResult {
	l := newLease(ctx, r.c, g)
	h := &leaseHold{r: r, lease: l}
	h.stopper = &stopController{
		monitor: mon, lease: l, log: r.events.log, stuck: r.cfg.Stuck,
		drainTimeout: r.cfg.Drain.Timeout, killTimeout: r.cfg.Drain.KillTimeout,
		graceful: r.graceful, waitsForHandover: r.waitsForHandover,
		on: stopCallbacks{
			stopping: h.stopping, cancelled: func(error) { r.set(func(s *Status) { s.State = StateStopping }) }, lost: h.lost, stuck: h.stuck,
			stack: func() func() string { return h.run.stack },
			runID: func() uint64 {
				if h.run == nil {
					return 0
				}
				return h.run.id.Load()
			},
			busy: func() bool { return h.run != nil && h.run.inProgress() },
		},
	}
	unwatch := h.stopper.begin()
	r.acquired(l)
	h.start()
	h.stopper.check() // what happened between the grant and the watch
	end := h.watch(ctx.Done())
	unwatch()
	h.release(ctx, end)
	return end
}

// watch returns when nothing runs any more and nothing will.
func (h *leaseHold) watch(stop <-chan struct{}) (end holdResult) {
	for {
		if h.run == nil && h.stopper.state.cause != nil {
			return end
		}
		var done <-chan struct{}
		if h.run != nil {
			done = h.run.done
		}
		switch h.stopper.next(done, stop, h.restart) {
		case stopRequested:
			stop = nil
			h.stopper.requestStop(ErrShutDown)
		case restartDue:
			h.restart = nil
			h.start()
		case workDone:
			e := h.run
			h.run, h.id = nil, e.id.Load()
			e.cancel(context.Canceled)
			if e.wasEntered() {
				h.r.returned(h.lease, e)
			}
			end.ranWell = end.ranWell || e.wasEntered() && (e.err == nil || e.took >= h.r.cfg.Backoff.Max)
			switch {
			case h.stopper.state.cause != nil: // told to stop, and it has
				return end
			case errors.Is(e.err, errAborted): // the lease is over, and the copy says so
				if h.stopper.check(); h.stopper.state.cause == nil {
					h.stopper.lose(ErrLost)
				}
				return end
			case errors.Is(e.err, errBeginFailed):
				end.beginErr = e.err
				return end
			case e.err != nil:
				end.failure = e.err
				return end
			case h.r.cfg.Restart != RestartAlways:
				end.completed = true
				return end
			}
			h.returned()
			h.restart = time.After(h.r.cfg.RestartDelay)
			h.r.set(func(s *Status) { s.State = StateResting })
		}
	}
}

func (h *leaseHold) start() {
	h.r.set(func(s *Status) { s.State = StateStarting })
	h.run = h.r.start(h.lease)
}

// stopping is the beginning of the end: a run that has not begun is called off, one
// that has is asked to finish.
func (h *leaseHold) stopping(cause error) {
	h.r.stopping(h.lease, cause)
	switch {
	case h.run == nil:
		h.restart = nil
	case h.run.abort():
		h.run.cancel(cause)
	default:
		requestDrain(h.run.drainable, &h.r.events)
	}
}

func (h *leaseHold) lost(cause error) {
	l, f := h.lease, h.r.cfg.Hooks.Lost
	h.r.events.emit(slog.LevelWarn, "lease lost", hook(f != nil, func() { f(l, cause) }),
		slog.Uint64("token", l.Token()), slog.Any("cause", cause))
}

func (h *leaseHold) stuck(s StuckRun) {
	h.r.set(func(st *Status) { st.State, st.Stuck = StateStuck, &s })
	if !s.Lost {
		h.r.recordStuck(h.lease, s)
	}
	f := h.r.cfg.Hooks.Stuck
	msg := "work is stuck; its lease is kept, so that it starts nowhere else, until it returns"
	if s.Lost {
		msg = "work is stuck and its lease is lost"
	}
	h.r.events.emit(slog.LevelError, msg, hook(f != nil, func() { f(s) }),
		append(s.attrs(), slog.String("stack", s.Stack))...)
}

// recordStuck tells the whole cluster, which costs nothing that matters: it is
// not awaited, and tried again when the run is reported again.
func (r *Runner) recordStuck(l *Lease, s StuckRun) {
	if record, ok := r.c.View().Lease(l.Key()); !ok || record.Token != l.Token() || record.Stuck != nil || !l.grant.session.monitor.supportsGroups() {
		return
	}
	r.background.Go(func() {
		ctx, cancel := context.WithTimeout(context.Background(), releaseTimeout)
		defer cancel()
		_, _ = r.c.Submit(ctx, &fsm.RecordStuck{Key: s.Key, Token: s.Token, SessionId: l.grant.session.id, Detail: fsm.ClipLines(s.Stack, fsm.MaxStuckBytes)})
	})
}

// returned tells the node that the last run has returned.
func (h *leaseHold) returned() {
	if h.id != 0 {
		h.lease.c.Returned(h.id)
		h.id = 0
	}
}

// release frees the key when the work has returned: by token, bounded, with a
// context that no shutdown cancels. The run counts as outstanding until then,
// so that the node leaves after its last lease.
func (h *leaseHold) release(ctx context.Context, end holdResult) {
	h.lease.cancel(ErrReleased)
	limit := releaseTimeout
	if h.lease.grant.session.ending.Err() != nil {
		limit = lostReleaseTimeout
	}
	failure := end.failure
	if failure == nil && h.r.planned {
		failure = end.beginErr // else it would be granted again at once
	}
	err := h.lease.grant.releaseWithFailure(ctx, limit, failure)
	if h.stopper.state.isLost && (errors.Is(err, fsm.ErrStaleToken) || errors.Is(err, fsm.ErrSessionExpired)) {
		err = nil // lost, as was told
	}
	h.r.released(h.lease, err)
	h.returned()
	h.lease.grant.drop()
	h.r.preparer.reset()
}

// What the Runner tells of a tenure.

func (r *Runner) acquired(l *Lease) {
	r.set(func(s *Status) { s.State, s.Token, s.Stuck = StateStarting, l.Token(), nil })
	f := r.cfg.Hooks.Acquired
	r.events.emit(slog.LevelInfo, "lease acquired", hook(f != nil, func() { f(l) }), slog.Uint64("token", l.Token()))
}

// started is called by the goroutine of the run.
func (r *Runner) started(l *Lease) {
	n := 0
	r.set(func(s *Status) {
		s.State = StateRunning
		s.Runs++
		n = s.Runs
	})
	f := r.cfg.Hooks.Started
	r.events.emit(slog.LevelInfo, "run starts", hook(f != nil, func() { f(l, n) }), slog.Uint64("token", l.Token()), slog.Int("run", n))
}

func (r *Runner) stopping(l *Lease, cause error) {
	r.set(func(s *Status) { s.State = StateDraining })
	f := r.cfg.Hooks.Stopping
	r.events.emit(slog.LevelInfo, "work is told to stop", hook(f != nil, func() { f(l, cause) }),
		slog.Uint64("token", l.Token()), slog.Any("cause", cause))
}

func (r *Runner) returned(l *Lease, e *run) {
	err, took := e.err, e.took
	r.set(func(s *Status) {
		s.Stuck = nil
		if err != nil {
			s.LastError = err.Error()
		}
	})
	level, attrs := slog.LevelInfo, []slog.Attr{slog.Uint64("token", l.Token()), slog.Duration("took", took)}
	if err != nil {
		attrs = append(attrs, slog.Any("error", err))
	}
	if p, ok := errors.AsType[*PanicError](err); ok {
		level, attrs = slog.LevelError, append(attrs, slog.String("stack", string(p.Stack)))
	}
	f := r.cfg.Hooks.Returned
	r.events.emit(level, "run returned", hook(f != nil, func() { f(l, err, took) }), attrs...)
}

func (r *Runner) released(l *Lease, err error) {
	f := r.cfg.Hooks.Released
	level, msg, attrs := slog.LevelInfo, "lease released", []slog.Attr{slog.Uint64("token", l.Token())}
	if err != nil {
		level, msg, attrs = slog.LevelWarn, "lease not surely released; the node gives it back", append(attrs, slog.Any("error", err))
	}
	r.events.emit(level, msg, hook(f != nil, func() { f(l, err) }), attrs...)
}

func (r *Runner) failed(err error, failures int, delay time.Duration) {
	r.set(func(s *Status) { s.State, s.Token, s.Failures, s.LastError = StateBackingOff, 0, failures, err.Error() })
	f := r.cfg.Hooks.Failed
	r.events.emit(slog.LevelWarn, "run failed; queues again after a while", hook(f != nil, func() { f(err, failures, delay) }),
		slog.Any("error", err), slog.Int("failures", failures), slog.Duration("delay", delay))
}
