package fsm

import (
	"bytes"
	"cmp"
	"slices"
	"strings"

	"github.com/miwnode/miwnode/internal/base/stateversion"
)

// This file implements the state transitions of a worker: loading → stopped, running or
// load_failed; running ⇄ stopped; running → failed. A reload leads from any other state back
// to loading.

// worker returns the worker with the given ID. Unless etag is 0, it must match.
func (s *State) worker(id string, etag uint64) (*Worker, error) {
	w, ok := s.workers.Get(id)
	if !ok {
		return nil, Errorf(CodeNotFound, "worker %s does not exist", id)
	}
	if etag != 0 && etag != w.Etag {
		return nil, Errorf(CodeETagMismatch, "the worker has changed: its etag is %d, not %d; read it again", w.Etag, etag)
	}
	return w, nil
}

func (s *State) createWorker(op *CreateWorker, r *Result) error {
	if _, ok := s.workers.Get(op.WorkerId); ok {
		return Errorf(CodeAlreadyExists, "worker %s already exists", op.WorkerId)
	}
	if s.cluster.version >= stateversion.WorkerNames {
		if err := s.checkWorkerName(op.Name); err != nil {
			return err
		}
	}
	if s.workers.Len() >= MaxWorkers {
		return Errorf(CodeOverloaded, "the limit of %d workers has been reached; delete unused workers", s.workers.Len())
	}
	src := s.sourceOf(op.Source, op.Sha256, op.By)
	next := &Worker{
		ID:             op.WorkerId,
		Name:           op.Name,
		Runtime:        op.Runtime,
		Next:           &src,
		History:        []Source{src},
		Args:           op.Args,
		Env:            labelsFrom(op.Env),
		Config:         bytes.Clone(op.Config),
		Tags:           labelsFrom(op.Tags),
		Restart:        cmp.Or(op.Restart, RestartOnFailure),
		StallTimeout:   milliseconds(op.StallTimeoutMs),
		State:          WorkerLoading,
		StartRequested: op.Start,
		Attempt:        1,
		CreatedAt:      s.stamp,
	}
	if err := s.checkWorkerCapacity(nil, next); err != nil {
		return err
	}
	if _, known := s.groups.Get(WorkersGroup); !known {
		if err := s.checkGroupCapacity(true); err != nil {
			return err
		}
		s.raiseInputs(s.makeGroup(WorkersGroup))
	}
	s.emitWorker(EventWorkerCreated, next, nobody, op.By, nil)
	s.putWorker(nil, next, r)
	r.WorkerId = next.ID
	return nil
}

// checkWorkerName refuses a name that is in use. Workers from before that rule can share one.
func (s *State) checkWorkerName(name string) (err error) {
	s.workers.Scan(func(id string, w *Worker) bool {
		if w.Name == name {
			err = Errorf(CodeAlreadyExists, "a worker named %q already exists (%s): reload it to change it, or delete it first", name, id)
		}
		return err == nil
	})
	return err
}

func (s *State) sourceOf(text, sha256, by string) Source {
	if digest, ok := strings.CutPrefix(text, "sha256:"); ok {
		sha256 = digest
	}
	return Source{Text: text, SHA256: sha256, By: by, At: s.stamp}
}

func (s *State) startWorker(op *StartWorker, r *Result) error {
	w, err := s.worker(op.WorkerId, op.Etag)
	if err != nil {
		return err
	}
	next := *w
	switch {
	case w.State == WorkerLoadFailed:
		return Errorf(CodeWrongState, "the worker failed to load; reload it before starting it")
	case w.State == WorkerRunning, w.State == WorkerLoading && w.StartRequested:
		r.Total = w.Etag
		return nil
	case w.State == WorkerLoading:
		next.StartRequested = true
		s.emitWorker(EventWorkerStartRequested, &next, nobody, op.By, nil)
	default:
		next.State = WorkerRunning
		if w.State == WorkerFailed {
			next.Error = nil
		}
		s.emitWorker(EventWorkerStarted, &next, nobody, op.By, nil)
		s.clearRunFailure(w.ID)
	}
	s.putWorker(w, &next, r)
	return nil
}

func (s *State) stopWorker(op *StopWorker, r *Result) error {
	w, err := s.worker(op.WorkerId, op.Etag)
	if err != nil {
		return err
	}
	failed := w.State == WorkerFailed && s.cluster.version >= stateversion.ReloadStarts // or a reload would start it
	if !w.StartRequested && !w.Wanted() && !failed {
		r.Total = w.Etag
		return nil
	}
	next := *w
	if w.StartRequested {
		next.StartRequested = false
		s.emitWorker(EventWorkerStartWithdrawn, &next, nobody, op.By, nil)
	}
	if failed {
		next.State, next.Error = WorkerStopped, nil
	}
	if w.Wanted() || failed {
		next.KeepsRunning = false
		if w.State == WorkerRunning {
			next.State = WorkerStopped
		}
		s.emitWorker(EventWorkerStopped, &next, s.runnerOf(w), op.By, nil)
	}
	s.putWorker(w, &next, r)
	return nil
}

func (s *State) reloadWorker(op *ReloadWorker, r *Result) error {
	w, next, err := s.reloaded(op)
	if err != nil {
		return err
	}
	s.emitWorker(EventWorkerReloading, next, s.runnerOf(w), op.By, nil)
	s.putWorker(w, next, r)
	return nil
}

// reloaded returns a worker's record before and after op. It changes nothing.
func (s *State) reloaded(op *ReloadWorker) (w, next *Worker, err error) {
	if w, err = s.worker(op.WorkerId, op.Etag); err != nil {
		return nil, nil, err
	}
	if w.State == WorkerLoading {
		return nil, nil, Errorf(CodeWrongState, "the worker is already loading; wait for the load to finish")
	}
	next = new(*w)
	src := w.reloadSource()
	if op.Source != "" {
		src = s.sourceOf(op.Source, op.Sha256, op.By)
		next.History = append(slices.Clone(w.History), src)
		next.History = next.History[max(0, len(next.History)-maxSources):]
		next.NextSettings = nil // they were meant for the source that failed to load
	}
	if op.Settings != nil {
		if next.NextSettings, err = cmp.Or(next.NextSettings, w.settings()).changed(op.Settings); err != nil {
			return nil, nil, err
		}
		if w.Declared() && s.cluster.version >= stateversion.WorkerOverrides {
			next.NextSettings.overrides = next.NextSettings.overrides.with(op.Settings)
		}
	}
	if w.State == WorkerFailed && s.cluster.version >= stateversion.ReloadStarts {
		next.StartRequested = true
	}
	if err := s.checkWorkerCapacity(w, next); err != nil {
		return nil, nil, err
	}
	next.Next, next.State, next.KeepsRunning = &src, WorkerLoading, w.State == WorkerRunning
	next.Attempt = w.Attempt + 1
	return w, next, nil
}

func (s *State) deleteWorker(op *DeleteWorker, r *Result) error {
	w, err := s.worker(op.WorkerId, op.Etag)
	if err != nil {
		return err
	}
	s.emitWorker(EventWorkerDeleted, w, s.runnerOf(w), op.By, nil)
	s.dropWorker(w)
	r.Total = w.Etag
	return nil
}

func (s *State) setWorkerTags(op *SetWorkerTags, r *Result) error {
	w, err := s.worker(op.WorkerId, op.Etag)
	if err != nil {
		return err
	}
	next := *w
	next.Tags = labelsFrom(op.Tags)
	if slices.Equal(w.Tags, next.Tags) {
		r.Total = w.Etag
		return nil
	}
	if err := s.checkWorkerCapacity(w, &next); err != nil {
		return err
	}
	s.putWorker(w, &next, r)
	return nil
}

func (s *State) beginLoad(op *BeginLoad, r *Result) error {
	w, err := s.worker(op.WorkerId, 0)
	if err != nil {
		return err
	}
	l, ok := s.leases.Get(LoadKey(w.ID))
	if !ok || l.Token != op.Token || l.State != Held && l.State != Transferring {
		return Errorf(CodeStaleToken, "token %d does not hold the lease for loading the worker", op.Token)
	}
	if err := checkLoading(w); err != nil {
		return err
	}
	if w.DriverToken == op.Token {
		r.Token, r.Total = w.Attempt, w.Etag
		return nil
	}
	next := *w
	next.Attempt, next.DriverToken = w.Attempt+1, op.Token
	s.putWorker(w, &next, r)
	r.Token = next.Attempt
	return nil
}

// checkLoading returns an error unless the worker is loading.
func checkLoading(w *Worker) error {
	if w.State == WorkerLoading {
		return nil
	}
	return Errorf(CodeWrongState, "the worker is not loading; its state is %v", w.State)
}

func (s *State) finishLoad(op *FinishLoad, r *Result) error {
	w, err := s.worker(op.WorkerId, 0)
	if err != nil {
		return err
	}
	if err := checkLoading(w); err != nil {
		return err
	}
	if op.Attempt != w.Attempt {
		return Errorf(CodeWrongState, "load attempt %d has been superseded by attempt %d", op.Attempt, w.Attempt)
	}
	if op.Ok && w.Next.SHA256 != "" && op.Sha256 != w.Next.SHA256 {
		return invalid("sha256", "is %q, but the worker requires %s", op.Sha256, w.Next.SHA256)
	}
	next := *w
	next.Tries, next.DriverToken = op.Tries, 0
	if op.Ok {
		s.loaded(&next, op, s.driverOf(w))
	} else {
		s.loadFailed(&next, op, s.driverOf(w))
	}
	s.putWorker(w, &next, r)
	return nil
}

// loaded makes the loaded source current, and starts the worker if a start was requested.
func (s *State) loaded(next *Worker, op *FinishLoad, driver *Identity) {
	src := *next.Next
	src.SHA256, src.Size = op.Sha256, op.Size
	// The loaded source is always the last one in the history.
	next.History = slices.Clone(next.History)
	next.History[len(next.History)-1] = src
	next.Current, next.Next, next.Error = &src, nil, nil
	next.Loaded = next.Attempt
	if n := next.NextSettings; n != nil {
		next.Args, next.Env, next.Config, next.Restart = n.Args, n.Env, n.Config, n.Restart
		next.overrides, next.NextSettings = n.overrides, nil
	}
	starts := next.StartRequested && !next.KeepsRunning
	next.State = WorkerStopped
	if starts || next.KeepsRunning {
		next.State = WorkerRunning
	}
	next.StartRequested, next.KeepsRunning = false, false
	s.clearRunFailure(next.ID)
	s.emitWorker(EventWorkerLoaded, next, driver, "", nil)
	if starts {
		s.emitWorker(EventWorkerStarted, next, nobody, "", nil)
	}
}

func (s *State) loadFailed(next *Worker, op *FinishLoad, driver *Identity) {
	next.Error = &WorkerError{Type: op.ErrorType, Message: op.Message}
	next.State = WorkerLoadFailed
	if next.KeepsRunning {
		next.State, next.StartRequested, next.KeepsRunning = WorkerRunning, false, false
	}
	s.emitWorker(EventWorkerLoadFailed, next, driver, "", next.Error)
}

func (s *State) finishRun(op *FinishRun, r *Result) error {
	w, err := s.worker(op.WorkerId, 0)
	if err != nil {
		return err
	}
	l, err := s.leaseByToken(WorkerKey(w.ID), op.Token)
	// A run from before the last start must not end the worker.
	if err != nil || l.Group != WorkersGroup || w.Wanted() && l.Token <= w.StartedAfter {
		return Errorf(CodeStaleToken, "token %d does not belong to the worker's current run", op.Token)
	}
	if !w.Wanted() {
		return Errorf(CodeWrongState, "the worker is not running; its state is %v", w.State)
	}
	// Nor may a run of code that a reload has replaced.
	if op.Attempt != w.Loaded {
		return Errorf(CodeWrongState, "the run used the code from load attempt %d, which attempt %d has replaced", op.Attempt, w.Loaded)
	}
	next := *w
	next.KeepsRunning, next.Error = false, nil
	state, event := WorkerStopped, EventWorkerStopped
	if !op.Ok {
		state, event = WorkerFailed, EventWorkerFailed
		next.Error = &WorkerError{Type: op.ErrorType, Message: op.Message}
	}
	if w.State == WorkerRunning {
		next.State = state
	} else if !op.Ok && s.cluster.version >= stateversion.ReloadStarts {
		next.StartRequested = true // as if it had failed before the reload
	}
	s.emitWorker(event, &next, l.Who, "", next.Error)
	s.putWorker(w, &next, r)
	return nil
}

// driverOf returns the instance that is loading a worker, if it is known.
func (s *State) driverOf(w *Worker) *Identity {
	if l, ok := s.leases.Get(LoadKey(w.ID)); ok && l.Token == w.DriverToken {
		return l.Who
	}
	return nobody
}

// runnerOf returns the holder of a worker's lease.
func (s *State) runnerOf(w *Worker) *Identity {
	if l, ok := s.leases.Get(WorkerKey(w.ID)); ok && l.Group == WorkersGroup {
		return l.Who
	}
	return nobody
}

func (s *State) emitWorker(t EventType, w *Worker, who *Identity, by string, err *WorkerError) {
	s.emit(Event{
		Type: t, Key: WorkerKey(w.ID), Who: who, Note: noteOf(by, "", ""),
		Worker: &WorkerNote{Name: w.Name, Runtime: w.Runtime, State: w.State, StartRequested: w.StartRequested, Error: err},
	})
}
