package execrt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/internal/app/command"
	"github.com/miwnode/miwnode/internal/guard"
	"github.com/miwnode/miwnode/internal/shared/work"
)

// unit is a worker loaded on this machine.
type unit struct {
	runtime *Runtime
	image   *image
	dir     string // the worker's private working directory
}

var _ worker.Unit = (*unit)(nil)

// Unload implements worker.Unit.
func (u *unit) Unload() error {
	return errors.Join(os.RemoveAll(u.dir), u.runtime.releaseImage(u.image))
}

// Run implements worker.Unit.
func (u *unit) Run(ctx context.Context, run worker.Run) error {
	cfg := u.runtime.cfg
	err := command.Command{
		Spec: guard.Spec{
			Argv: append([]string{u.image.path}, run.Args...), Env: u.runtime.env(run), Dir: u.dir,
			Key: run.Key, Token: run.Token, Linger: cmp.Or(cfg.StopBudget, guard.DefaultStopBudget),
		},
		Stdout: worker.NewOutput(run.Log, "stdout"), Stderr: worker.NewOutput(run.Log, "stderr"),
		Drain: run.Draining(), StopBudget: cfg.StopBudget, KillTimeout: cfg.KillTimeout,
		StallTimeout: run.StallTimeout, HeartbeatDir: cfg.Dir,
		Started: func(p *guard.Process) { run.Log.Debug("command started", "pid", p.PID(), "token", run.Token) },
		Exited: func(p *guard.Process, s guard.Status) {
			run.Log.Debug("command exited", "pid", p.PID(), "how", s.String())
		},
	}.Run(ctx, cfg.Spawner, run.Lease)

	exit, ran := errors.AsType[*command.ExitError](err)
	switch {
	case err == nil:
		return nil
	case ran:
		return exitError(exit)
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case errors.Is(err, guard.ErrNotFound), errors.Is(err, guard.ErrNotExecutable):
		return worker.Errorf(worker.TypeNotExecutable, "cannot run command: %w", err)
	}
	return worker.Errorf(worker.TypeRunFailed, "start command: %w", err)
}

// exitError describes the exit of a command as the error of a worker.
func exitError(exit *command.ExitError) *worker.Error {
	e := &worker.Error{Type: worker.TypeExited, Err: exit.Unwrap()}
	switch {
	case exit.Reason == guard.ReasonGuardDied:
		e.Type, e.Message = worker.TypeRunFailed, "command was killed because its guard process died"
	case exit.Reason == guard.ReasonDeadline:
		e.Message = fmt.Sprintf("command was stopped (%v): %v", exit.Status, work.ErrInterrupted)
	case exit.Signal != 0:
		e.Message = fmt.Sprintf("command was terminated by signal %d (%v)", int(exit.Signal), exit.Signal)
	default:
		e.Message = fmt.Sprintf("command exited with code %d", exit.Code)
	}
	return e
}
