package miwnode

import (
	"context"
	"errors"
	"fmt"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/internal/base/stall"
	"github.com/miwnode/miwnode/internal/base/usercode"
	"github.com/miwnode/miwnode/internal/shared/work"
)

// WorkerRun describes one run of a worker. Its common fields are:
//
//   - Name string and WorkerID string identify the worker.
//   - Lease is the [Lease] under which the run takes place.
//   - Args []string, Env map[string]string and Config json.RawMessage come from the [WorkerSpec].
//   - Log is a *slog.Logger with attributes that identify the worker.
//
// Its Draining method returns a channel that is closed when the run should finish and return.
type WorkerRun = worker.Run

// WorkerSpec defines a worker. [Workers.Create] needs Name, and either Code []byte or Source, which is
// a local file, an https URL with SHA256, or sha256:DIGEST. [App.Worker] sets Name, Runtime and Source
// itself. The other fields are:
//
//   - Restart is "on_failure", which is the default, "always" or "never".
//   - Start runs the worker once it is loaded. App.Worker sets it before it applies the options.
//   - StallTimeout is like that of [SingletonConfig].
//   - Args []string, Env map[string]string and Config json.RawMessage are passed to each run.
//   - Tags map[string]string label the worker for operators.
type WorkerSpec = worker.Spec

// Worker declares a function worker: work that runs on one replica, and that operators stop,
// start and inspect with "miwnode worker". By default it is restarted after a failure, and is
// done when it returns nil.
//
// The first replica that runs creates the worker. However many replicas declare it, there is one,
// and a worker that is stopped, done or failed stays so after a deploy. A deleted worker is created
// again when a replica that declares it starts.
//
// A run has the Args, Env, Config, Restart and StallTimeout that its own replica declares, so they
// change together with the code. A setting that "miwnode worker reload" has changed takes precedence
// until the worker is deleted, and the cluster's status lists the difference.
func (a *App) Worker(name string, run func(ctx context.Context, r WorkerRun) error, options ...func(*WorkerSpec)) {
	spec := WorkerSpec{Start: true}
	optionErr := usercode.Apply(&spec, options)
	spec.Name, spec.Runtime, spec.Source = name, worker.RuntimeFunc, name
	a.declare(declaration{"worker", name}, func() error {
		if optionErr != nil {
			return optionErr
		}
		if run == nil {
			return errNilFunc
		}
		timeout := spec.StallTimeout
		if err := stall.Check(timeout); err != nil {
			return fmt.Errorf("StallTimeout is %v: %w", timeout, err)
		}
		spec.StallTimeout = 0
		a.funcs[name] = func(ctx context.Context, r WorkerRun) error {
			if timeout == 0 || r.StallTimeout != 0 { // an operator may have created this worker with its own
				return run(ctx, r)
			}
			r.StallTimeout = timeout
			return coord.Call(ctx, r.Lease, work.Call{StallTimeout: timeout}, func(ctx context.Context, _ *Lease) error { return run(ctx, r) }).Err
		}
		return a.svc.DeclareWorker(spec)
	})
}

// AddRuntime lets this replica run the workers of another runtime:
//
//	app.AddRuntime(execrt.Default()) // commands
//	app.AddRuntime(wasmrt.Default()) // WASI modules
//
// Those packages are in github.com/miwnode/miwnode/coord/worker.
// Anyone with access to the API or the cluster port can then run code in it. Without this call,
// the replica runs only the functions that it declares.
func (a *App) AddRuntime(r worker.Runtime) {
	d := declaration{kind: "runtime"}
	nameErr := usercode.Do(func() { d.name = r.Name() })
	a.declare(d, func() error {
		switch {
		case r == nil:
			return errors.New("the runtime is nil")
		case nameErr != nil:
			return fmt.Errorf("the Name method of %T: %w", r, nameErr)
		case d.name == worker.RuntimeFunc:
			return errors.New("declare each function with App.Worker instead")
		}
		a.svc.AddRuntime(r)
		return nil
	})
}

func (a *App) addFuncRuntime() {
	if len(a.funcs) > 0 {
		a.svc.AddRuntime(worker.Funcs(a.funcs))
	}
}
