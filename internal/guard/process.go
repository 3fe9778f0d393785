//go:build linux

package guard

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"syscall"
	"time"
)

const sigKill = syscall.SIGKILL

// Process is a command started by Spawn. Calling Wait is optional.
type Process struct {
	guard   *Guard
	run     uint64
	command string
	key     string
	token   uint64
	budget  time.Duration

	started   chan error         // capacity 1; the outcome of the start
	done      chan struct{}      // closed when all its processes are gone
	paused    chan pausedMessage // nil without job control
	stopped   *[]string          // set before done is closed; a pointer keeps Process comparable
	signalled atomic.Uint64      // bit n is set once Signal was called with signal n
	reapedCPU atomic.Int64       // nanoseconds, of the processes that the guard has reaped
	status    Status             // set before done is closed

	pid, sid int    // guarded by guard.mu until started; then constant
	start    uint64 // likewise
}

// awaitStart waits until the command runs. It fails only once no process of the command exists or
// can still start, because the caller may then release the lease.
func (p *Process) awaitStart(ctx context.Context) error {
	select {
	case err := <-p.started:
		return err
	case <-ctx.Done():
	}
	p.Stop(-1)
	if <-p.started == nil {
		<-p.done
	}
	return context.Cause(ctx)
}

// PID returns the process ID of the command, which is also its process group ID.
func (p *Process) PID() int {
	p.guard.mu.Lock()
	defer p.guard.mu.Unlock()
	return p.pid
}

// Done returns a channel that is closed when the command and all its descendants have exited.
func (p *Process) Done() <-chan struct{} { return p.done }

// Wait waits for Done and returns the command's status. It fails only if ctx is done first.
func (p *Process) Wait(ctx context.Context) (Status, error) {
	select {
	case <-p.done:
		return p.status, nil
	default:
	}
	select {
	case <-p.done:
		return p.status, nil
	case <-ctx.Done():
		return Status{}, context.Cause(ctx)
	}
}

// StoppedDescendants describes the processes that had to be stopped because they were still
// running after the command had exited and Spec.Linger had passed. It returns nil until Done is
// closed.
func (p *Process) StoppedDescendants() []string {
	select {
	case <-p.done:
		if p.stopped != nil {
			return *p.stopped
		}
	default:
	}
	return nil
}

// Signal sends a signal to the command's process group without waiting for delivery. It
// returns os.ErrProcessDone if all processes have exited. A command that is already stopping
// gets no further SIGTERM.
func (p *Process) Signal(sig syscall.Signal) error {
	p.signalled.Or(1 << uint(sig))
	return p.send(message{Signal: &signalMessage{Run: p.run, Signal: int(sig)}})
}

// Stop stops the command and its descendants: it sends SIGTERM now and SIGKILL when the budget
// is over. A budget of 0 means Spec.StopBudget, and a negative one kills at once. Stop does
// not wait; use Wait. A second Stop can only shorten the budget. A process group that already
// got SIGTERM through Signal gets no second one.
func (p *Process) Stop(budget time.Duration) error {
	if budget == 0 {
		budget = p.budget
	}
	return p.send(message{Stop: &stopMessage{Run: p.run, Budget: max(0, budget)}})
}

func (p *Process) send(m message) error {
	g := p.guard
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.procs[p.run] != p {
		return os.ErrProcessDone
	}
	if g.link == nil {
		return nil // the guard died, so the command is being killed
	}
	if err := g.link.put(m, nil); err != nil && !errors.Is(err, ErrGuardDied) {
		return err
	}
	return nil
}

// end reports the command's exit. It is called once.
func (p *Process) end(s Status) {
	p.status = s
	close(p.done)
	if s.Reason == ReasonGuardDied {
		p.refuse(ErrGuardDied)
	}
}

// refuse fails a pending Spawn.
func (p *Process) refuse(err error) {
	select {
	case p.started <- err:
	default:
	}
}

// refusal converts the guard's refusal to an error.
func (p *Process) refusal(m *refusedMessage) error {
	switch m.Why {
	case refusedCommand:
		if m.Reason == syscall.ENOENT.Error() { // the file itself was found
			m.Reason = "its interpreter was not found; check the #! line, and that the file has no CR LF line endings"
		}
		return &StartError{Command: p.command, Code: m.Code, Reason: m.Reason}
	case refusedNotFed:
		return ErrNotFed
	case refusedRecord:
		return fmt.Errorf("%w: %s", ErrRecord, m.Reason)
	}
	return fmt.Errorf("run %q: %s", p.command, m.Reason)
}
