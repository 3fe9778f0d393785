package coord

import (
	"errors"
	"fmt"
	"time"

	"github.com/miwnode/miwnode/internal/base/usercode"
)

// Drainable is work that can be asked to finish its current tasks and accept no new ones.
type Drainable interface {
	// RequestDrain is called at most once per run, when the drain starts and before the run's
	// context is cancelled. It should return immediately.
	RequestDrain()
}

// DrainConfig configures how a run is stopped while its lease is still held: when the instance
// drains, when the node or the Runner stops, when a singleton is paused, or, with
// RebalanceGraceful, when the lease is transferred.
type DrainConfig struct {
	// Timeout is how long the run may continue after it is asked to finish. Defaults to the
	// node's drain timeout.
	Timeout time.Duration
	// KillTimeout is how long the run may take to return after its context is cancelled,
	// before it counts as stuck. Defaults to the node's kill timeout.
	KillTimeout time.Duration
	// Drainable, if set, is called before each run, on the run's goroutine. Its result
	// receives the drain request for that run only, and may be nil. The work can watch
	// Lease.Draining instead.
	Drainable func() Drainable
	// Resume makes Run wait for an undrain and then queue again. By default Run returns when
	// the instance drains.
	Resume bool
}

// Validate returns all errors in d, joined.
func (d DrainConfig) Validate() error {
	var errs []error
	if d.Timeout < 0 {
		errs = append(errs, fmt.Errorf("Drain.Timeout is %v: it must be positive; try %v", d.Timeout, 30*time.Second))
	}
	if d.KillTimeout < 0 {
		errs = append(errs, fmt.Errorf("Drain.KillTimeout is %v: it must be positive; try %v", d.KillTimeout, 5*time.Second))
	}
	return errors.Join(errs...)
}

// requestDrain calls d.RequestDrain, unless d is nil. It uses a new goroutine, so that a call
// that blocks or panics does not affect the drain.
func requestDrain(d Drainable, log *hookQueue) {
	if d == nil {
		return
	}
	go usercode.Logged(log.log, "RequestDrain", func() { d.RequestDrain() })
}
