// Package command runs the commands of a node under its guard: those of singletons, group files,
// crontabs and workers.
package command

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"syscall"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/internal/base/stall"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/base/usercode"
	"github.com/miwnode/miwnode/internal/guard"
	"github.com/miwnode/miwnode/internal/shared/work"
)

// busyTries and busyPause control retries after ETXTBSY. If another thread forked while
// the executable was being written, the child keeps the file open until it execs.
const (
	busyTries = 10
	busyPause = 20 * time.Millisecond
)

// Spawner starts commands under a guard. *node.Node implements it.
type Spawner interface {
	Spawn(context.Context, guard.Spec) (*guard.Process, error)
}

// Command is one run of a command.
type Command struct {
	// Spec must have an Env. Run sets its output and LingerAfterTerm.
	Spec guard.Spec
	// Stdout and Stderr receive the output. They are closed after its end.
	Stdout, Stderr io.WriteCloser
	// Drain, when it is closed, sends SIGTERM without a deadline. It may be nil.
	Drain <-chan struct{}

	// StopBudget is the time between SIGTERM and SIGKILL after a stall or the loss of the lease, and
	// KillTimeout after any other cancellation. Zero means the guard's setting.
	StopBudget, KillTimeout time.Duration

	// StallTimeout, unless it is zero, gives the command a heartbeat file. The caller's coord.Call
	// detects the stall.
	StallTimeout time.Duration
	// HeartbeatDir is where that file is if no temporary directory is writable.
	HeartbeatDir string

	// Started and Exited are called before Run returns, unless the command cannot be started.
	Started func(*guard.Process)
	Exited  func(*guard.Process, guard.Status)
}

// ExitError is the error of a command that has run, and has not exited with code 0.
type ExitError struct {
	guard.Status
	// cause is what stopped the command, if that explains its status.
	cause error
}

func (e *ExitError) Error() string { return e.Status.String() }

// Unwrap returns work.ErrInterrupted if the guard stopped the command at its deadline, context.Canceled
// if the command died of a stop that was asked for, and otherwise nil.
func (e *ExitError) Unwrap() error { return e.cause }

// Run runs the command under l until it and all its descendants have exited, and stops them when ctx is
// done. Any error other than an *ExitError means that it could not be started. l may be nil in tests.
func (c Command) Run(ctx context.Context, spawner Spawner, l *coord.Lease) error {
	coord.DeclareCode(l, work.External)
	spec := c.Spec
	spec.LingerAfterTerm = -1 // a drain ends only with ctx
	var heartbeat *stall.File
	if c.StallTimeout > 0 {
		var err error
		if heartbeat, err = stall.WatchFile(c.StallTimeout, c.HeartbeatDir, l.Heartbeat); err != nil {
			return err
		}
		defer heartbeat.Close()
		spec.Env = append(spec.Env, heartbeat.Env())
	}
	// The waits for the guard and for the last output are not the command's silence.
	heartbeat.Excuse(true)
	out, err := openOutput(ctx, c.Stdout, c.Stderr)
	if err != nil {
		return fmt.Errorf("make a pipe: %w", err)
	}
	defer out.finish()
	spec.Stdout, spec.Stderr = out.stdout.w, out.stderr.w
	p, err := spawn(ctx, spawner, spec)
	out.closeWriters() // the command has its own copies
	if err != nil && ctx.Err() != nil {
		return context.Cause(ctx)
	} else if err != nil {
		return err
	}
	heartbeat.Excuse(false)
	l.Heartbeat() // the command has the whole stall timeout
	c.Started(p)
	c.forwardStop(ctx, p)
	heartbeat.Excuse(true)
	status, _ := p.Wait(context.WithoutCancel(ctx)) // fails only if the context is done
	c.Exited(p, status)
	return exitError(ctx, status, syncutil.IsClosed(c.Drain))
}

func spawn(ctx context.Context, spawner Spawner, s guard.Spec) (*guard.Process, error) {
	for try := 1; ; try++ {
		p, err := spawner.Spawn(ctx, s)
		refused, ok := errors.AsType[*guard.StartError](err)
		// The guard reports the errno only as text. It is this same binary, so the text matches.
		busy := ok && strings.Contains(refused.Reason, syscall.ETXTBSY.Error())
		if !busy || try == busyTries || syncutil.Sleep(ctx, busyPause) != nil {
			return p, err
		}
	}
}

// forwardStop passes a drain and a cancellation on to the process, and returns when it has exited.
func (c Command) forwardStop(ctx context.Context, p *guard.Process) {
	for drain := c.Drain; ; {
		select {
		case <-p.Done():
			return
		case <-drain:
			drain = nil
			_ = p.Signal(syscall.SIGTERM) // fails only if the process is gone
		case <-ctx.Done():
			budget := c.KillTimeout
			if cause := context.Cause(ctx); errors.Is(cause, coord.ErrLost) || errors.Is(cause, coord.ErrStalled) {
				budget = c.StopBudget
			}
			_ = p.Stop(budget)
			<-p.Done()
			return
		}
	}
}

// exitError returns the error of a command that has exited, or nil.
func exitError(ctx context.Context, s guard.Status, drained bool) error {
	askedToStop := drained || ctx.Err() != nil
	switch {
	case s.Reason == guard.ReasonDeadline:
		return &ExitError{s, work.ErrInterrupted}
	case s.Reason == guard.ReasonGuardDied:
		return &ExitError{Status: s}
	case s.ExitCode() == 0:
		return nil
	case askedToStop && usercode.ExitedCleanly(ctx, s.ExitCode()):
		return &ExitError{s, context.Canceled}
	}
	return &ExitError{Status: s}
}
