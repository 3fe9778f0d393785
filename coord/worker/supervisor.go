package worker

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"runtime/debug"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
)

// prepare loads a worker on this instance before it comes here.
func (c *Catalog) prepare(ctx context.Context, w coord.Workload) error {
	rec, known := c.c.View().Worker(w.Key)
	if !known || rec.Current == nil {
		return fsm.Errorf(fsm.CodeNotFound, "no worker %s is loaded", w.Key)
	}
	if c.cache.has(w.Key, rec.Current) {
		return nil
	}
	unit, err := c.loadCurrent(ctx, rec)
	if err != nil {
		return err
	}
	c.cache.put(w.Key, rec.Current, unit)
	return nil
}

// forget frees what was loaded of a worker that is here no more.
func (c *Catalog) forget(w coord.Workload) { c.cache.drop(w.Key) }

// supervise runs a worker under its lease until the lease ends or the worker is done.
func (c *Catalog) supervise(ctx context.Context, w coord.Workload, l *coord.Lease) error {
	rec, known := c.c.View().Worker(w.Key)
	if !known || rec.Current == nil {
		return nil // it was deleted meanwhile; the lease is about to end
	}
	s := &supervisor{
		Catalog: c, ctx: ctx, lease: l, id: w.Key, log: c.logOf(rec),
		restartPolicy: restartPolicy{policy: rec.Restart, backoff: c.cfg.RunBackoff, maxRestarts: c.cfg.RunRestarts},
	}
	return s.loop(rec)
}

// supervisor is a worker that this instance has, from the first run under a grant to
// the last. The goroutine of stay owns it.
type supervisor struct {
	*Catalog
	ctx   context.Context // of the lease's work
	lease *coord.Lease
	id    string
	log   *slog.Logger
	restartPolicy
	recorder failureRecorder
	runs     int

	unit   Unit
	src    *fsm.Source // of unit
	loaded uint64      // the attempt that found the source good
}

// loop runs the worker again and again. It returns an error only where this
// instance could not load it: then another may.
func (s *supervisor) loop(rec *fsm.Worker) error {
	s.src, s.loaded = rec.Current, rec.Loaded
	unit, ready := s.cache.take(s.id, s.src)
	if !ready {
		var err error
		if unit, err = s.loadCurrent(s.ctx, rec); err != nil {
			if s.stopping() {
				return nil
			}
			return err
		}
	}
	s.unit = unit
	defer func() { s.cache.put(s.id, s.src, s.unit) }() // for the next run here, if there is one
	defer s.stopRecorder()
	for {
		next, took, err := s.run(rec)
		if next != nil {
			s.swapUnit(next)
		}
		if s.stopping() {
			return nil
		}
		if next != nil {
			s.log.Info("worker goes on with new code", slog.String("source", s.src.Text))
			continue
		}
		v := s.afterRun(err, took, rand.Float64())
		switch {
		case !v.again && s.finish(err):
			return nil
		case !v.again:
			if next = s.awaitReload(nil); next != nil {
				s.swapUnit(next)
			}
			if s.stopping() {
				return nil
			}
			continue
		case err != nil:
			s.log.Warn("run failed; running it again", slog.Any("error", err), slog.Int("failures", s.failures), slog.Duration("delay", v.after))
			s.recordFailure(err, took, v.after)
		default:
			s.recordRecovery()
		}
		if next = s.waitBetweenRuns(v.after); next != nil {
			s.swapUnit(next)
		}
		if s.stopping() {
			return nil
		}
	}
}

// stopping tells whether the worker is to stop here.
func (s *supervisor) stopping() bool {
	select {
	case <-s.lease.Draining():
		return true
	case <-s.ctx.Done():
		return true
	default:
		return false
	}
}

// swapUnit takes what a reload has brought in place of what ran.
func (s *supervisor) swapUnit(next *loadedUnit) {
	s.unload(s.id, s.unit)
	s.unit, s.src, s.loaded = next.unit, &next.src, next.loaded
	s.failures = 0
	s.recordRecovery()
}

// run is one run. next is what to go on with, if the run was ended for that.
func (s *supervisor) run(rec *fsm.Worker) (next *loadedUnit, took time.Duration, err error) {
	s.runs++
	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()
	drain := make(chan struct{})
	over := make(chan struct{})
	reloaded := make(chan *loadedUnit, 1)
	go func() {
		defer close(reloaded)
		s.signalRun(over, drain, cancel, reloaded)
	}()
	began := time.Now()
	finished := false
	defer func() {
		if !finished { // the run has ended its goroutine, and this function with it
			close(over)
			if next := <-reloaded; next != nil {
				s.unload(s.id, next.unit)
			}
			_ = s.finish(Errorf(TypePanicked, "the run ended its goroutine instead of returning"))
		}
	}()
	err = s.recoverPanic(func() error {
		return s.unit.Run(ctx, Run{
			WorkerID: s.id, Name: rec.Name, Key: s.lease.Key(), Token: s.lease.Token(), Number: s.runs,
			Args: rec.Args, Env: labelMap(rec.Env), Config: rec.Config, Log: s.log, Lease: s.lease, Drain: drain,
		})
	})
	finished = true
	took = time.Since(began)
	close(over)
	next = <-reloaded
	s.reportRunEnd(rec, err, took, next != nil || s.stopping())
	return next, took, err
}

// reportRunEnd tells how a run reportRunEnd.
func (s *supervisor) reportRunEnd(rec *fsm.Worker, err error, took time.Duration, stopped bool) {
	outcome := OutcomeDone
	switch {
	case stopped:
		outcome = OutcomeStopped
	case err != nil:
		outcome = OutcomeFailed
	}
	if stopped && err != nil {
		s.log.Info("run was asked to end and returned an error, which counts for nothing", slog.Any("error", err))
	}
	if hook := s.cfg.Hooks.Returned; hook != nil {
		s.callHook(func() { hook(s.id, rec.Runtime, outcome, took) })
	}
}

// recoverPanic makes an error of a panic.
func (s *supervisor) recoverPanic(f func() error) (err error) {
	defer func() {
		if v := recover(); v != nil {
			err = Errorf(TypePanicked, "panic: %v", v)
			s.log.Error("run panicked", slog.Any("panic", v), slog.String("stack", string(debug.Stack())))
		}
	}()
	return f()
}

// signalRun asks the run to finish when its lease does, and when a reload has
// brought new code, which is loaded here first. over is closed when the run has
// returned.
func (s *supervisor) signalRun(over <-chan struct{}, drain chan<- struct{}, cancel context.CancelFunc, reloaded chan<- *loadedUnit) {
	next := s.awaitReload(over)
	if next == nil {
		select {
		case <-s.lease.Draining():
			close(drain)
		default:
		}
		return
	}
	reloaded <- next
	close(drain)
	timer := time.NewTimer(s.cfg.DrainTimeout)
	defer timer.Stop()
	select {
	case <-over:
		return
	case <-timer.C:
		cancel()
	}
	timer.Reset(s.cfg.KillTimeout)
	select {
	case <-over:
	case <-timer.C:
		s.log.Error("the run ignores the end of its context; its worker's new code waits until it returns")
	}
}

// waitBetweenRuns waits between two runs: for a time, or until the worker is to stop, or
// until a reload has brought new code.
func (s *supervisor) waitBetweenRuns(d time.Duration) *loadedUnit {
	over := make(chan struct{})
	timer := time.AfterFunc(d, func() { close(over) })
	defer timer.Stop()
	return s.awaitReload(over)
}

// awaitReload returns new code that a reload has brought, loaded on this instance;
// nil when that is over, or the worker is to stop.
func (s *supervisor) awaitReload(over <-chan struct{}) *loadedUnit {
	wake, unwatch := s.c.Watch(fsm.WorkerTopic(s.id))
	defer unwatch()
	for failures := 0; ; {
		if rec, known := s.c.View().Worker(s.id); known && s.outdated(rec) {
			next, err := s.loadNewCode(over, rec, retryBackoff.Delay(failures, 0))
			if err == nil {
				return next
			}
			failures++
			s.log.Warn("new code could not be loaded here; going on with the old", slog.Any("error", err))
			continue
		}
		failures = 0
		select {
		case <-wake:
		case <-over:
			return nil
		case <-s.lease.Draining():
			return nil
		case <-s.ctx.Done():
			return nil
		}
	}
}

// loadNewCode loads the worker's new code after a while; nil when that is of no use
// any more.
func (s *supervisor) loadNewCode(over <-chan struct{}, rec *fsm.Worker, after time.Duration) (*loadedUnit, error) {
	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()
	go func() {
		defer cancel()
		select {
		case <-over:
		case <-s.lease.Draining():
		case <-ctx.Done():
		}
	}()
	if pause(ctx, after) != nil {
		return nil, nil
	}
	unit, err := s.loadCurrent(ctx, rec)
	switch {
	case err == nil:
		return &loadedUnit{unit, *rec.Current, rec.Loaded}, nil
	case ctx.Err() != nil:
		return nil, nil
	}
	return nil, err
}

// outdated tells whether the worker has newer code than this instance runs. A
// reload of the same source counts; one that failed does not.
func (s *supervisor) outdated(rec *fsm.Worker) bool {
	return rec.State == fsm.WorkerRunning && rec.Loaded != s.loaded
}

// finish tells that the worker has ended by itself. It is false if that is not so: a
// reload has brought other code than what ended.
func (s *supervisor) finish(err error) bool {
	op := &fsm.FinishRun{WorkerId: s.id, Token: s.lease.Token(), Attempt: s.loaded, Ok: err == nil}
	if fault := errorOf(err, TypeRunFailed); fault != nil {
		op.ErrorType, op.Message = fault.forState()
		s.log.Error("worker failed", slog.String("type", fault.Type), slog.Any("error", fault), slog.Int("failures", s.failures))
	} else {
		s.log.Info("worker is done")
	}
	for tries := 1; ; tries++ {
		limit, cancel := context.WithTimeout(s.ctx, submitTimeout)
		_, err := submit(limit, s.c, op)
		cancel()
		switch {
		case err == nil, s.ctx.Err() != nil:
			return true
		case !errors.Is(err, fsm.ErrNoQuorum) && !errors.Is(err, fsm.ErrUncertain) && !errors.Is(err, fsm.ErrOverloaded):
			rec, known := s.c.View().Worker(s.id)
			return !known || !s.outdated(rec) // else it is not to run any more, or not here
		}
		s.log.Warn("the end of a worker is not recorded yet", slog.Any("error", err))
		_ = pause(s.ctx, retryBackoff.Delay(tries, 0))
	}
}
