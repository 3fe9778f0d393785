package worker

import (
	"context"
	"log/slog"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// pendingReload is the load of a worker's new code on the instance that runs the old code. It
// continues across runs, which may be shorter than a load.
type pendingReload struct {
	rec      *fsm.Worker
	result   chan loadResult // nil unless a load is in progress
	cancel   context.CancelFunc
	failures int // consecutive failures to load rec
}

// grantAfterReload returns this instance's lease on w if it was granted just after a reload, or nil. A
// caller may then be waiting for the first run, so the load before it is recorded like a switch.
func (c *Catalog) grantAfterReload(w *fsm.Worker) *fsm.Lease {
	const firstLoad = 2 // the attempts of the create and of its driver
	l, held := c.c.View().Lease(fsm.WorkerKey(w.ID))
	if !held || l.Who.InstanceID != c.c.InstanceID() || w.Loaded <= firstLoad || time.Duration(l.AcquiredAt-w.ChangedAt) > 10*time.Second {
		return nil
	}
	return l
}

// awaitStart waits until the unit may start a run or the worker must stop, and meanwhile switches
// to the code that replaces it. It fails if this instance cannot load that code.
func (s *supervisor) awaitStart() error {
	wake, unwatch := s.c.Watch(fsm.WorkerTopic(s.id))
	defer unwatch()
	for p := &s.pending; !s.stopping(); {
		rec, known := s.c.View().Worker(s.id)
		if known && mayStart(s.rec, rec, s.ran) {
			break
		}
		if known && s.outdated(rec) {
			s.beginReload(rec)
		}
		select {
		case l := <-p.result:
			if p.result = nil; l.err != nil {
				return l.err
			}
			s.swapUnit(&loadedUnit{l.unit, p.rec})
		case <-wake:
		case <-s.lease.Draining():
		case <-s.ctx.Done():
		}
	}
	return nil
}

// awaitReload waits for a reload and returns the new code, loaded on this instance. It returns
// nil if over is closed or the worker must stop.
func (s *supervisor) awaitReload(over <-chan struct{}) *loadedUnit {
	wake, unwatch := s.c.Watch(fsm.WorkerTopic(s.id))
	defer unwatch()
	for p := &s.pending; !s.stopping(); {
		if rec, known := s.c.View().Worker(s.id); known && s.outdated(rec) {
			s.beginReload(rec)
		}
		select {
		case l := <-p.result:
			if p.result = nil; l.err == nil {
				return &loadedUnit{l.unit, p.rec}
			}
			if p.failures++; !s.stopping() {
				s.log.Warn("could not load new code on this instance; keeping the old code", slog.Any("error", l.err))
				s.recordFailure(l.err, 0, retryBackoff.Delay(p.failures, 0))
			}
		case <-over:
			return nil
		case <-wake:
		case <-s.lease.Draining():
		case <-s.ctx.Done():
		}
	}
	return nil
}

// beginReload starts to load the current source of rec, unless that is in progress.
func (s *supervisor) beginReload(rec *fsm.Worker) {
	p := &s.pending
	if p.rec == nil || p.rec.Loaded != rec.Loaded {
		s.cancelReload()
		s.enqueueReport(runReport{outcome: runReloading})
	} else if p.result != nil {
		return
	}
	ctx, cancel := context.WithCancel(s.ctx)
	result, delay := make(chan loadResult, 1), retryBackoff.Delay(p.failures, 0)
	p.rec, p.result, p.cancel = rec, result, cancel
	go func() {
		defer cancel()
		l := loadResult{err: syncutil.Sleep(ctx, delay)}
		if l.err == nil {
			l.unit, l.err = s.loadCurrent(ctx, rec)
		}
		result <- l
	}()
}

// cancelReload discards the pending reload, if any.
func (s *supervisor) cancelReload() {
	if p := s.pending; p.result != nil {
		p.cancel()
		s.unload(s.id, (<-p.result).unit)
	}
	s.pending = pendingReload{}
}

// swapUnit switches to reloaded code and its settings, and clears the failures.
func (s *supervisor) swapUnit(next *loadedUnit) {
	s.unload(s.id, s.unit)
	s.loadedUnit, s.ran, s.pending = *next, false, pendingReload{}
	s.policy, s.failures, s.recorder.failures = s.settingsOf(next.rec).restart, 0, 0
	s.enqueueReport(runReport{outcome: runReloaded})
}

// outdated reports whether the worker has newer code than this instance is running. A reload
// of the same source counts; a failed reload does not.
func (s *supervisor) outdated(rec *fsm.Worker) bool {
	return rec.State == fsm.WorkerRunning && rec.Loaded != s.rec.Loaded
}
