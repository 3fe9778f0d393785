package miwnode

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/app/codestore"
)

// Worker is the caller's copy of a worker: changing it has no effect on the cluster. It embeds a pointer
// to an [fsm.Worker], which is nil in the zero value but never in a result of [Workers]. Its common fields are:
//
//   - ID, Name and Runtime are strings, and State is a [WorkerState].
//   - InstanceID is the replica that the worker is assigned to, or "".
//   - Error, unless it is nil, has the Type and Message of the last failure.
//   - Failing is not nil while its runs fail and are retried.
//   - Lacks explains why no replica can load or run it, or is "".
type Worker = worker.Worker

// WorkerState is the state of a [Worker].
type WorkerState = fsm.WorkerState

// States of a worker.
const (
	WorkerLoading    = fsm.WorkerLoading    // a replica is fetching and checking the code
	WorkerStopped    = fsm.WorkerStopped    // not started, stopped or done
	WorkerRunning    = fsm.WorkerRunning    // assigned to a replica, or waiting for one
	WorkerLoadFailed = fsm.WorkerLoadFailed // the code could not be loaded
	WorkerFailed     = fsm.WorkerFailed     // its runs have failed, and are not retried
)

// WorkerLogs is the recent output of a worker. Each of its Lines has the fields At, NodeID, Stream
// and Text, which may hold control characters. Missing names the nodes whose output is unavailable.
type WorkerLogs = worker.Logs

// WorkerChange is what [Workers.Reload] changes. A zero field changes nothing.
type WorkerChange struct {
	// Code or Source is the new code, as in [WorkerSpec].
	Code           []byte
	Source, SHA256 string

	Args     []string          // replaces the arguments; an empty slice removes them
	Env      map[string]string // sets these variables, and keeps the others
	UnsetEnv []string          // removes these variables
	Config   json.RawMessage   // replaces the configuration; null removes it
	Restart  string            // "on_failure", "always" or "never"
}

// Workers manages the workers of the whole cluster, as "miwnode worker" does. It works on any
// replica, even one without runtimes, and is safe for concurrent use.
//
// A name argument is a worker's ID, or its name if no other worker has that name. A call sees every
// change that has completed on any replica. A change returns once it is committed, before the load,
// start or stop that follows; see [Workers.WaitLoaded].
//
// Like [App.Acquire], a call waits for Run, and for a quorum, until ctx is done. The usual errors
// are [ErrNotFound], [ErrInvalidArgument], [ErrWrongState], [ErrNoQuorum], [ErrUncertain] and,
// once Run has returned, [ErrClosing].
type Workers struct{ app *App }

// Workers returns the manager of the cluster's workers. Commands and modules run on the replicas
// that have called [App.AddRuntime].
func (a *App) Workers() *Workers { return &Workers{a} }

// Create adds a worker, and returns it in the state [WorkerLoading]. Its Code, or the local file that
// its Source names, is by then stored on a majority of the voters. Runtime defaults to "wasm" if Code
// is a module or Source ends in ".wasm", and otherwise to "exec".
//
// It fails with [ErrAlreadyExists] if a worker has that name, so a call can be repeated after [ErrUncertain].
func (ws *Workers) Create(ctx context.Context, s WorkerSpec) (Worker, error) {
	if s.Runtime == "" {
		s.Runtime = worker.RuntimeExec
		if bytes.HasPrefix(s.Code, []byte("\x00asm")) || strings.HasSuffix(s.Source, ".wasm") {
			s.Runtime = worker.RuntimeWasm
		}
	}
	err := checkSource(s.Runtime, s.Source, s.SHA256)
	if err == nil {
		err = ws.app.catchUp(ctx, fsm.WorkersGroup)
	}
	if err == nil {
		err = ws.app.svc.CheckRuntime(s.Runtime)
	}
	if err != nil {
		return noWorker(), fmt.Errorf("create worker %q: %w", s.Name, err)
	}
	return callersCopy(ws.app.svc.Catalog.Create(ctx, s, ws.by()))
}

// noWorker accompanies an error. Unlike those of the zero Worker, its fields can be read.
func noWorker() Worker { return Worker{Worker: new(fsm.Worker)} }

// callersCopy detaches a result from the replica's state.
func callersCopy(w Worker, err error) (Worker, error) {
	if err != nil {
		return noWorker(), err
	}
	w.Worker = w.Clone()
	return w, nil
}

// checkSource refuses a source that cannot load. That of a custom runtime need not be a file.
func checkSource(runtime, source, sha256 string) error {
	if codestore.IsPath(runtime, source) && (runtime == worker.RuntimeExec || runtime == worker.RuntimeWasm) {
		if _, err := os.Stat(source); err != nil {
			return fsm.Errorf(fsm.CodeInvalidArgument, "source: %v", err)
		}
	}
	return codestore.CheckURL(runtime, source, sha256)
}

// Get returns a worker.
func (ws *Workers) Get(ctx context.Context, name string) (Worker, error) {
	if err := ws.app.catchUp(ctx, fsm.WorkersGroup); err != nil {
		return noWorker(), fmt.Errorf("find worker %q: %w", name, err)
	}
	if w, err := ws.client().Get(name); err == nil {
		return callersCopy(w, nil)
	}
	var ids []string
	for w := range ws.app.svc.Cluster.View().Workers("") {
		if w.Name == name {
			ids = append(ids, w.ID)
		}
	}
	switch len(ids) {
	case 0:
		return noWorker(), fsm.Errorf(fsm.CodeNotFound, "no worker %q", name)
	case 1:
		return callersCopy(ws.client().Get(ids[0]))
	}
	return noWorker(), fsm.Errorf(fsm.CodeInvalidArgument, "%d workers are named %q: use an ID, such as %s or %s", len(ids), name, ids[0], ids[1])
}

// List returns all workers, ordered by ID.
func (ws *Workers) List(ctx context.Context) ([]Worker, error) {
	if err := ws.app.catchUp(ctx, fsm.WorkersGroup); err != nil {
		return nil, fmt.Errorf("list workers: %w", err)
	}
	var all []Worker
	for w := range ws.client().List(worker.Filter{}) {
		w.Worker = w.Clone()
		all = append(all, w)
	}
	return all, nil
}

// WaitLoaded waits until the worker is not loading, and returns it. If its latest code did not load,
// the error matches [ErrLoadFailed]; a worker that was running then keeps its old code. If no replica
// runs workers, the load stays pending, and the error says so when ctx is done.
func (ws *Workers) WaitLoaded(ctx context.Context, name string) (Worker, error) {
	w, err := ws.Get(ctx, name)
	if err != nil {
		return w, err
	}
	id := w.ID
	if waitErr := ws.app.await(ctx, func() bool {
		w, err = callersCopy(ws.client().Get(id))
		return err != nil || w.State != WorkerLoading
	}, fsm.WorkerTopic(id), fsm.GroupTopic(fsm.WorkersGroup)); waitErr != nil {
		return w, fmt.Errorf("worker %q: %s: %w", name, cmp.Or(w.Lacks, "still loading"), waitErr)
	}
	if err == nil && w.Next != nil {
		if err = fmt.Errorf("worker %q: %w", name, ErrLoadFailed); w.Error != nil && w.State != WorkerFailed {
			err = fmt.Errorf("%w: %s", err, w.Error.Message)
		}
	}
	return w, err
}

// Start makes the worker run, at once or as soon as it is loaded.
func (ws *Workers) Start(ctx context.Context, name string) error {
	return ws.change(ctx, name, func(w Worker) (uint64, error) { return ws.client().Start(ctx, w.ID, ws.by()) })
}

// Stop asks the worker to finish, and keeps it stopped.
func (ws *Workers) Stop(ctx context.Context, name string) error {
	return ws.change(ctx, name, func(w Worker) (uint64, error) { return ws.client().Stop(ctx, w.ID, ws.by()) })
}

// Reload changes the worker's code, its settings or neither, and loads it again. It stores code as
// Create does. A run is replaced only once the load has succeeded, and the worker keeps its
// checkpoint. Reload fails with [ErrWrongState] while the worker is loading.
func (ws *Workers) Reload(ctx context.Context, name string, c WorkerChange) error {
	return ws.change(ctx, name, func(w Worker) (uint64, error) {
		if err := checkSource(w.Runtime, c.Source, c.SHA256); err != nil {
			return 0, fmt.Errorf("reload worker %q: %w", name, err)
		}
		settings := worker.Settings{Args: c.Args, Env: c.Env, UnsetEnv: c.UnsetEnv, Config: c.Config, Restart: c.Restart}
		return ws.app.svc.Catalog.Reload(ctx, w.ID, worker.Source{Text: c.Source, SHA256: c.SHA256}, worker.WithCode(c.Code), worker.With(settings), ws.by())
	})
}

// Rollback reloads the worker with its previous code, and keeps its settings. It fails with
// [ErrWrongState] if there is no such code, or if the worker changes during the call.
func (ws *Workers) Rollback(ctx context.Context, name string) error {
	err := ws.change(ctx, name, func(w Worker) (uint64, error) { return ws.client().Rollback(ctx, w.ID, ws.by()) })
	if errors.Is(err, fsm.ErrETagMismatch) {
		return fsm.Errorf(fsm.CodeWrongState, "worker %q has just changed, and was not rolled back: check it and try again", name)
	}
	return err
}

// SetTags replaces all tags of the worker.
func (ws *Workers) SetTags(ctx context.Context, name string, tags map[string]string) error {
	return ws.change(ctx, name, func(w Worker) (uint64, error) { return ws.client().SetTags(ctx, w.ID, tags, ws.by()) })
}

// Delete removes the worker, and asks its run to finish.
func (ws *Workers) Delete(ctx context.Context, name string) error {
	return ws.change(ctx, name, func(w Worker) (uint64, error) { return 0, ws.client().Delete(ctx, w.ID, ws.by()) })
}

// Logs returns the last limit lines of the worker's output, or all that are kept if limit is 0.
func (ws *Workers) Logs(ctx context.Context, name string, limit int) (WorkerLogs, error) {
	w, err := ws.Get(ctx, name)
	if err != nil {
		return WorkerLogs{}, err
	}
	return ws.client().Logs(ctx, w.ID, limit)
}

func (ws *Workers) change(ctx context.Context, name string, do func(Worker) (etag uint64, err error)) error {
	w, err := ws.Get(ctx, name)
	if err == nil {
		_, err = do(w)
	}
	return err
}

func (ws *Workers) client() *worker.Client { return worker.NewClient(ws.app.svc.Cluster) }
func (ws *Workers) by() worker.Option      { return worker.By(ws.app.svc.Node.ID()) }
