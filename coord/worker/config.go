package worker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/asynclog"
	"github.com/miwnode/miwnode/internal/base/usercode"
)

// Config configures a Catalog. Zero fields take their defaults.
type Config struct {
	// Runtimes are the runtimes of this instance. Their names must be distinct.
	Runtimes []Runtime
	// Artifacts fetches code. It is required by every runtime except RuntimeFunc.
	Artifacts Artifacts
	// Declared holds the workers that the program declares. On this instance they run with these
	// Args, Env, Config and Restart, except for the settings that a reload has changed.
	Declared []Spec

	// MaxLoads limits concurrent loads on this instance. A load stops counting after 10 s.
	// Defaults to 8.
	MaxLoads int
	// LoadTimeout limits a load, including its retries. Defaults to 5 min.
	LoadTimeout time.Duration
	// LoadTries is the maximum number of tries for a load that fails with a retryable error.
	// Defaults to 3.
	LoadTries int
	// LoadBackoff is the delay before the first retry of a load. It doubles with each retry.
	// Defaults to 200 ms.
	LoadBackoff time.Duration

	// RunRestarts is the number of consecutive failed runs that are restarted on the same
	// instance. One more failure marks the worker as failed. A run that lasts at least
	// RunBackoff.Max resets the count. It limits stalls too. Negative means no restarts.
	// The default is no limit.
	RunRestarts int
	// RunBackoff is the delay between a failed run and the next. Its Initial is also the delay
	// after a successful run under RestartAlways. Defaults to 200 ms, doubling up to 30 s.
	RunBackoff coord.Backoff
	// DrainTimeout is how long a run may continue after it is asked to finish. Defaults to the
	// node's setting.
	DrainTimeout time.Duration
	// KillTimeout is how long a run may take to return after its context is cancelled, before
	// it counts as stuck. Defaults to the node's setting.
	KillTimeout time.Duration
	// Stuck configures the handling of a run that does not return in time.
	Stuck coord.StuckConfig

	// Planning configures worker placement while this instance is the planner.
	Planning coord.Planning
	// Around, if set, is called for each run instead of run, and must call that.
	Around func(ctx context.Context, r Run, run coord.Func) error
	// Hooks are called for loads and runs on this instance.
	Hooks Hooks
	// Logger receives the log of the Catalog and its workers. Nil discards it.
	Logger *slog.Logger
}

// Hooks are optional callbacks that observe a Catalog. They are called synchronously and must
// not block. A panic in a hook is logged.
type Hooks struct {
	// Loaded is called when this instance has loaded a worker's code, to validate it or to run
	// it, or has failed to load it.
	Loaded func(workerID, runtime string, err *Error, took time.Duration)
	// Returned is called when a run has returned. outcome is one of the Outcome constants.
	Returned func(workerID, runtime, outcome string, took time.Duration)
}

// Outcomes of a run.
const (
	OutcomeDone    = "done"    // the run returned nil
	OutcomeFailed  = "failed"  // the run returned an error, panicked or stalled
	OutcomeStopped = "stopped" // the run was asked to stop before it returned
)

// Defaults of Config.
const (
	defaultMaxLoads    = 8
	defaultLoadTimeout = 5 * time.Minute
	defaultLoadTries   = 3
	defaultLoadBackoff = 200 * time.Millisecond
)

// defaultRunBackoff is the default of Config.RunBackoff.
var defaultRunBackoff = coord.Backoff{Initial: 200 * time.Millisecond, Max: 30 * time.Second}

// Validate reports all errors in c together.
func (c Config) Validate() error {
	var errs []error
	bad := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	seen := make(map[string]bool)
	for i, r := range c.Runtimes {
		var name string
		switch err := usercode.Do(func() { name, _ = r.Name(), r.Provides() }); {
		case r == nil:
			bad("Runtimes[%d] is nil", i)
			continue
		case err != nil:
			bad("the Name or Provides method of Runtimes[%d], a %T: %w", i, r, err)
			continue
		case seen[name]:
			bad("Runtimes[%d] is a duplicate of runtime %q", i, name)
		case name != RuntimeFunc && c.Artifacts == nil:
			bad("Artifacts is nil: runtime %q needs it to fetch code", name)
		}
		seen[name] = true
	}
	if c.MaxLoads < 0 {
		bad("MaxLoads is %d: it must be positive, or 0 for %d", c.MaxLoads, defaultMaxLoads)
	}
	if c.LoadTries < 0 {
		bad("LoadTries is %d: it must be positive, or 0 for %d", c.LoadTries, defaultLoadTries)
	}
	for _, d := range []struct {
		name string
		d    time.Duration
	}{{"LoadTimeout", c.LoadTimeout}, {"LoadBackoff", c.LoadBackoff}, {"DrainTimeout", c.DrainTimeout}, {"KillTimeout", c.KillTimeout}} {
		if d.d < 0 {
			bad("%s is %v: it must be positive, or 0 for the default", d.name, d.d)
		}
	}
	if err := c.RunBackoff.Validate(); err != nil {
		bad("Run%w", err)
	}
	return errors.Join(append(errs, c.Stuck.Validate(), c.Planning.Validate())...)
}

func (c Config) withDefaults(cl coord.Cluster) Config {
	c.MaxLoads = cmp.Or(c.MaxLoads, defaultMaxLoads)
	c.LoadTimeout = cmp.Or(c.LoadTimeout, defaultLoadTimeout)
	c.LoadTries = cmp.Or(c.LoadTries, defaultLoadTries)
	c.LoadBackoff = cmp.Or(c.LoadBackoff, defaultLoadBackoff)
	c.RunBackoff.Initial = cmp.Or(c.RunBackoff.Initial, defaultRunBackoff.Initial)
	c.RunBackoff.Max = max(cmp.Or(c.RunBackoff.Max, defaultRunBackoff.Max), c.RunBackoff.Initial)
	c.DrainTimeout = cmp.Or(c.DrainTimeout, cl.Holder().Timing.DrainTimeout)
	c.KillTimeout = cmp.Or(c.KillTimeout, cl.Holder().Timing.KillTimeout)
	c.Logger = asynclog.WithNode(asynclog.Wrap(c.Logger), cl.ID())
	return c
}

// invalid prefixes err with what and returns it as fsm.ErrInvalidArgument, unless err already
// has a code.
func invalid(what string, err error) error {
	if err == nil {
		return nil
	}
	if e, ok := errors.AsType[*fsm.Error](err); ok {
		return &fsm.Error{Code: e.Code, Message: what + ": " + e.Message}
	}
	return &fsm.Error{Code: fsm.CodeInvalidArgument, Message: fmt.Sprintf("%s: %v", what, err)}
}
