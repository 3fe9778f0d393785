package wasmrt

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"runtime"
	"slices"

	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/experimental"
	"github.com/tetratelabs/wazero/sys"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/internal/shared/work"
)

// unit is a worker loaded in this process.
type unit struct {
	runtime *Runtime
	module  *module
}

var _ worker.Unit = (*unit)(nil)

// Unload implements worker.Unit.
func (u *unit) Unload() error { return u.runtime.releaseModule(u.module) }

// Run implements worker.Unit.
func (u *unit) Run(ctx context.Context, run worker.Run) error {
	coord.DeclareCode(run.Lease, work.External)
	u.runtime.firstRun.Do(func() {
		if execMemoryDenied() {
			run.Log.Warn("WASI modules are interpreted, which is much slower and limits calls to a depth of 2000: allow executable memory (MemoryDenyWriteExecute=no)")
		}
	})
	ctx = context.WithValue(ctx, leaseKey{}, run.Lease)
	stdout, stderr := worker.NewOutput(run.Log, "stdout"), worker.NewOutput(run.Log, "stderr")
	defer stdout.Close()
	defer stderr.Close()
	s := stopSignal{drain: run.Draining(), ended: ctx.Done()}
	cfg := wazero.NewModuleConfig().WithName("").WithStartFunctions().
		WithArgs(append([]string{run.Name}, run.Args...)...).
		WithStdin(stdin{s}).WithStdout(cancelableWriter{ctx, stdout}).WithStderr(cancelableWriter{ctx, stderr}).
		WithSysWalltime().WithSysNanotime().WithNanosleep(s.sleep).WithOsyield(runtime.Gosched).
		WithRandSource(randomSource{ctx})
	env := environment(run)
	for _, key := range slices.Sorted(maps.Keys(env)) {
		cfg = cfg.WithEnv(key, env[key])
	}
	mem := &memory{limit: uint64(u.runtime.cfg.MemoryLimit)}
	err := u.execute(experimental.WithMemoryAllocator(context.WithValue(ctx, runKey{}, s), mem), cfg)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return u.outcome(run.Log, err, mem)
}

// environment returns the environment variables of a run.
func environment(run worker.Run) map[string]string {
	env := maps.Clone(run.Env)
	if env == nil {
		env = make(map[string]string)
	}
	env["MIW_WORKER_ID"], env["MIW_KEY"], env["MIW_TOKEN"] = run.WorkerID, run.Key, fmt.Sprint(run.Token)
	if delete(env, "MIW_CONFIG"); len(run.Config) > 0 {
		env["MIW_CONFIG"] = string(run.Config)
	}
	return env
}

// execute instantiates the module and runs it to completion.
func (u *unit) execute(ctx context.Context, cfg wazero.ModuleConfig) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	instance, err := u.runtime.engine.InstantiateModule(ctx, u.module.compiled, cfg)
	if err != nil {
		return err
	}
	defer instance.Close(context.WithoutCancel(ctx))
	_, err = instance.ExportedFunction(startName).Call(ctx)
	return err
}

// outcome converts the engine's error to the result of a run that was not cancelled.
func (u *unit) outcome(log *slog.Logger, err error, mem *memory) error {
	if err == nil {
		return nil
	}
	fault := worker.Errorf(worker.TypeTrapped, "module trapped: %s", firstLine(err))
	exit, exited := errors.AsType[*sys.ExitError](err)
	switch {
	case exited && exit.ExitCode() == 0:
		return nil
	case exited:
		fault = worker.Errorf(worker.TypeExited, "module exited with code %d", int32(exit.ExitCode()))
	default:
		log.Warn("module trapped", slog.String("trace", err.Error()))
	}
	if mem.refused {
		return worker.Errorf(worker.TypeMemoryLimit, "module exceeded its memory limit of %d KiB; then: %w", u.runtime.cfg.MemoryLimit>>10, fault)
	}
	return fault
}
