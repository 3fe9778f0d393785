package execrt

import (
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/internal/base/stall"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/base/usercode"
	"github.com/miwnode/miwnode/internal/guard"
	"github.com/miwnode/miwnode/internal/hook/runwatch"
)

const (
	// busyTries and busyPause control retries after ETXTBSY. If another thread forked while
	// the image was being written, the child keeps the file open until it execs.
	busyTries = 10
	busyPause = 20 * time.Millisecond

	// outputGrace is how long to wait for output after all processes of a run have exited, in
	// case a process outside the run holds the pipe open.
	outputGrace = time.Second
	// maxPipeBytes is the most that a pipe holds by default, on any page size.
	maxPipeBytes = 1 << 20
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
	runwatch.External(ctx)
	env := u.runtime.env(run)
	if run.StallTimeout > 0 {
		heartbeat, err := stall.WatchFile(run.StallTimeout, u.runtime.cfg.Dir, run.Lease.Heartbeat)
		if err != nil {
			return worker.Errorf(worker.TypeRunFailed, "%w", err)
		}
		defer heartbeat.Close()
		env = append(env, heartbeat.Env())
	}
	stdout, err := newPipe(ctx, worker.NewOutput(run.Log, "stdout"))
	if err != nil {
		return worker.Errorf(worker.TypeRunFailed, "make a pipe: %w", err)
	}
	stderr, err := newPipe(ctx, worker.NewOutput(run.Log, "stderr"))
	if err != nil {
		stdout.finish()
		return worker.Errorf(worker.TypeRunFailed, "make a pipe: %w", err)
	}
	defer stdout.finish()
	defer stderr.finish()
	p, err := u.spawn(ctx, guard.Spec{
		Argv: append([]string{u.image.path}, run.Args...), Env: env, Dir: u.dir,
		Stdout: stdout.w, Stderr: stderr.w, Key: run.Key, Token: run.Token,
		Linger: cmp.Or(u.runtime.cfg.StopBudget, guard.DefaultStopBudget), LingerAfterTerm: -1, // forwardStop ends a drain
	})
	stdout.closeWriter()
	stderr.closeWriter()
	switch {
	case err != nil && ctx.Err() != nil:
		return context.Cause(ctx)
	case errors.Is(err, guard.ErrNotFound), errors.Is(err, guard.ErrNotExecutable):
		return worker.Errorf(worker.TypeNotExecutable, "cannot run command: %w", err)
	case err != nil:
		return worker.Errorf(worker.TypeRunFailed, "start command: %w", err)
	}
	run.Lease.Heartbeat() // the command has the whole stall timeout
	run.Log.Debug("command started", "pid", p.PID(), "token", run.Token)
	u.runtime.forwardStop(ctx, run, p)
	status, err := p.Wait(context.WithoutCancel(ctx))
	if err != nil {
		return worker.Errorf(worker.TypeRunFailed, "wait for command: %w", err)
	}
	run.Log.Debug("command exited", "pid", p.PID(), "how", status.String())
	err = outcome(status)
	if fault, ok := errors.AsType[*worker.Error](err); ok && fault.Err == nil &&
		(ctx.Err() != nil || syncutil.IsClosed(run.Draining())) && usercode.ExitedCleanly(ctx, status.ExitCode()) {
		fault.Err = context.Canceled
	}
	return err
}

// outcome converts the exit status of a command to the result of the run.
func outcome(s guard.Status) error {
	switch {
	case s.Reason == guard.ReasonGuardDied:
		return worker.Errorf(worker.TypeRunFailed, "command was killed because its guard process died")
	case s.Reason == guard.ReasonDeadline:
		return worker.Errorf(worker.TypeExited, "command was stopped (%v): %w", s, runwatch.ErrInterrupted)
	case s.Signal != 0:
		return worker.Errorf(worker.TypeExited, "command was terminated by signal %d (%v)", int(s.Signal), s.Signal)
	case s.Code != 0:
		return worker.Errorf(worker.TypeExited, "command exited with code %d", s.Code)
	}
	return nil
}

// spawn starts the command.
func (u *unit) spawn(ctx context.Context, s guard.Spec) (*guard.Process, error) {
	for try := 1; ; try++ {
		p, err := u.runtime.cfg.Spawner.Spawn(ctx, s)
		refused, ok := errors.AsType[*guard.StartError](err)
		// The guard reports the errno only as text. It is this same binary, so the text matches.
		if !ok || try == busyTries || !strings.Contains(refused.Reason, syscall.ETXTBSY.Error()) {
			return p, err
		}
		if syncutil.Sleep(ctx, busyPause) != nil {
			return nil, err
		}
	}
}

// forwardStop passes drain and cancellation on to the process, and returns when it has exited.
func (r *Runtime) forwardStop(ctx context.Context, run worker.Run, p *guard.Process) {
	draining := run.Draining()
	for {
		select {
		case <-p.Done():
			return
		case <-draining:
			draining = nil
			_ = p.Signal(syscall.SIGTERM) // fails only if the process is gone
		case <-ctx.Done():
			budget := r.cfg.KillTimeout
			if cause := context.Cause(ctx); errors.Is(cause, coord.ErrLost) || errors.Is(cause, coord.ErrStalled) {
				budget = r.cfg.StopBudget
			}
			_ = p.Stop(budget)
			<-p.Done()
			return
		}
	}
}

// pipe carries one output stream of a command.
type pipe struct {
	r, w *os.File
	read sync.WaitGroup
}

func newPipe(ctx context.Context, to io.WriteCloser) (*pipe, error) {
	r, w, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	p := &pipe{r: r, w: w}
	p.read.Go(func() {
		if _, err := io.Copy(to, r); errors.Is(err, os.ErrDeadlineExceeded) && ctx.Err() == nil {
			// A slow log may have used up outputGrace while the last lines were still in the pipe.
			rest := make([]byte, maxPipeBytes)
			_ = r.SetReadDeadline(time.Now().Add(outputGrace))
			n, _ := r.Read(rest)
			_, _ = to.Write(rest[:n])
		}
		_ = to.Close()
	})
	return p, nil
}

// closeWriter closes this process's copy of the write end.
func (p *pipe) closeWriter() { _ = p.w.Close() }

// finish waits for the remaining output and closes the pipe.
func (p *pipe) finish() {
	p.closeWriter()
	_ = p.r.SetReadDeadline(time.Now().Add(outputGrace))
	p.read.Wait()
	_ = p.r.Close()
}
