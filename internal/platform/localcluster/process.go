// Package localcluster starts, stops, limits and measures the server processes of a cluster on this
// machine, and chooses their addresses. The benchmarks and the process tests share it.
package localcluster

import (
	"context"
	"fmt"
	"os/exec"
	"syscall"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// Process is a server process that has been started.
type Process struct {
	// Cmd is the command. Only this package may call its Wait method.
	Cmd   *exec.Cmd
	alive context.Context
}

// Start starts cmd, and waits for its exit in the background.
func Start(cmd *exec.Cmd) (*Process, error) {
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	alive, exited := context.WithCancelCause(context.Background())
	go func() {
		_ = cmd.Wait() // ProcessState has the outcome
		exited(fmt.Errorf("the process ended with %v", cmd.ProcessState))
	}()
	return &Process{Cmd: cmd, alive: alive}, nil
}

// PID returns the ID of the process.
func (p *Process) PID() int { return p.Cmd.Process.Pid }

// Exited returns a channel that is closed once the process has exited.
func (p *Process) Exited() <-chan struct{} { return p.alive.Done() }

// WhileRunning returns a copy of ctx that is also canceled when the process exits.
func (p *Process) WhileRunning(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(p.alive, func() { cancel(context.Cause(p.alive)) })
	return ctx, func() { stop(); cancel(nil) }
}

// Kill kills the process, but not its children, and waits for its exit.
func (p *Process) Kill() {
	_ = p.Cmd.Process.Kill() // it may have exited
	<-p.Exited()
}

// Stop sends SIGTERM to the processes and waits for their exits. It kills those that still run
// after the timeout, and then returns an error.
func Stop(timeout time.Duration, procs ...*Process) (err error) {
	for _, p := range procs {
		_ = p.Cmd.Process.Signal(syscall.SIGTERM) // it may have exited
	}
	end := time.Now().Add(timeout)
	for _, p := range procs {
		select {
		case <-p.Exited():
		case <-time.After(time.Until(end)):
			p.Kill()
			err = fmt.Errorf("process %d did not exit within %v of SIGTERM", p.PID(), timeout)
		}
	}
	return err
}

// Retry calls op every 5ms until it succeeds, and allows each call one second. Once ctx is done,
// it returns the cause and the last error.
func Retry(ctx context.Context, op func(context.Context) error) error {
	for {
		attempt, cancel := context.WithTimeout(ctx, time.Second)
		err := op(attempt)
		cancel()
		if err == nil {
			return nil
		}
		if cause := syncutil.Sleep(ctx, 5*time.Millisecond); cause != nil {
			return fmt.Errorf("%w: %w", cause, err)
		}
	}
}
