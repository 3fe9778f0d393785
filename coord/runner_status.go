package coord

import "time"

// RunnerState is the state of a [Runner].
type RunnerState string

// States of a Runner.
const (
	StateIdle       RunnerState = "idle"        // Run has not been called
	StateWaiting    RunnerState = "waiting"     // in the key's queue, or trying to join it
	StatePreparing  RunnerState = "preparing"   // Coordinator only: in Prepare for a workload that is moving here
	StateStarting   RunnerState = "starting"    // granted; waiting for Prepare, an earlier local run or a keep-alive
	StateRunning    RunnerState = "running"     // in the function
	StateResting    RunnerState = "resting"     // holds the lease between two runs
	StateDraining   RunnerState = "draining"    // asked to finish
	StateStopping   RunnerState = "stopping"    // context cancelled; not yet returned or not yet released
	StateStuck      RunnerState = "stuck"       // has not returned in time
	StateBackingOff RunnerState = "backing_off" // after a failed run
	StateSuspended  RunnerState = "suspended"   // waiting for an undrain (DrainConfig.Resume)
	StateStopped    RunnerState = "stopped"     // Run has returned
)

// Status is a snapshot of a Runner.
type Status struct {
	Key       string
	Name      string
	State     RunnerState
	Since     time.Time // when State was entered
	Token     uint64    // token of the current grant, or 0
	Runs      int       // calls of the function so far
	Failures  int       // consecutive failed runs
	LastError string    // error of the last failed run, or ""
	Stuck     *StuckRun // nil unless a run is stuck
}

// Status returns a snapshot of the Runner.
func (r *Runner) Status() Status {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.status
}

func (r *Runner) set(change func(*Status)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	before := r.status.State
	change(&r.status)
	if r.status.State != before {
		r.status.Since = time.Now()
	}
}
