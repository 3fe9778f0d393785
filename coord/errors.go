package coord

import (
	"errors"
	"fmt"

	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/internal/base/cancelcause"
	"github.com/miwnode/miwnode/internal/base/stall"
	"github.com/miwnode/miwnode/internal/base/usercode"
	"github.com/miwnode/miwnode/internal/lease"
)

// Causes of cancellation. context.Cause returns one of these for [Lease.Context] and for the
// context that a Runner passes to its function. Every such cause also matches context.Canceled.
var (
	// ErrLost means that the session was not renewed in time, or that the local replica no
	// longer shows the grant. Treat the key as held by another process from T - M - S on (see
	// the package documentation).
	ErrLost = cancelcause.New("lease lost")
	// ErrRevoked means that an operator or a planner revoked the lease.
	ErrRevoked = cancelcause.New("lease revoked")
	// ErrMoved means that the lease is being transferred to another instance. It stays held
	// until it is released.
	ErrMoved = cancelcause.New("lease moves to another instance")
	// ErrPaused means that the workload or singleton was paused.
	ErrPaused = cancelcause.New("workload paused")
	// ErrUnassigned means that the workload was removed from the group, or that this instance
	// no longer declares it.
	ErrUnassigned = cancelcause.New("workload no longer assigned here")
	// ErrDrained means that the instance is draining and the drain timeout has expired.
	ErrDrained = lease.ErrDrained
	// ErrShutDown means that the node or the Runner is stopping and the drain timeout has
	// expired.
	ErrShutDown = lease.ErrShutDown
	// ErrStalled means that the run did not call [Lease.Heartbeat] within its StallTimeout. The
	// cause and the run's failure wrap it, so test for it with errors.Is.
	ErrStalled = stall.Err
	// ErrReleased means that Release was called.
	ErrReleased = cancelcause.New("lease released")
)

var (
	// ErrSessionLost is returned by Acquire if the session is lost during the wait for the
	// key. It also matches fsm.ErrSessionExpired. Another call to Acquire waits under a new
	// session.
	ErrSessionLost = lease.ErrSessionLost

	// ErrGoexit is the error of a run that called runtime.Goexit instead of returning.
	ErrGoexit = usercode.ErrGoexit

	// ErrRunning is returned by Run if another call to Run is in progress.
	ErrRunning = errors.New("runner is already running")

	// errAborted is the result of a run that was cancelled before its function was called.
	errAborted = errors.New("run aborted before it started")

	// errBeginFailed is the result of a run that the node could not begin.
	errBeginFailed = errors.New("the node cannot begin the run")
)

// PanicError is the error of a run, a Prepare function or an assigner that
// panicked. It holds the panic's Value and the Stack of the goroutine.
type PanicError = placement.PanicError

// FailedError is returned by Run when the restart policy allows no further attempt.
type FailedError struct {
	Key      string
	Failures int // consecutive failures
	Err      error
}

func (e *FailedError) Error() string {
	if e.Failures == 1 {
		return fmt.Sprintf("run of %q failed: %v", e.Key, e.Err)
	}
	return fmt.Sprintf("run of %q failed %d times in a row, the last time with: %v", e.Key, e.Failures, e.Err)
}

// Unwrap returns the error of the last run.
func (e *FailedError) Unwrap() error { return e.Err }
