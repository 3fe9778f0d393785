package schedule

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"strings"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// Missed is the policy for due times that could not be started on time, because the schedule
// had no holder or the previous run was in progress.
type Missed int

// The policies.
const (
	RunLatest Missed = iota // run the latest and skip the earlier ones
	Skip                    // skip those that were due during a run or more than five seconds ago
	RunAll                  // run those within Definition.Window in order, and skip older ones
)

// Definition describes a schedule.
type Definition struct {
	Name       string
	Expression string // see Parse
	Zone       string // "" means UTC
	Missed     Missed
	Window     time.Duration // for RunAll only
	// Timeout cancels the context of a run, which then counts as failed. 0 means no limit.
	Timeout time.Duration
	// ExitWhenStuck replaces Config.Stuck.WhileHeld with coord.PolicyExit for this schedule.
	ExitWhenStuck bool
	// Jitter delays every run by the same offset below it, which is derived from the cluster's
	// ID and the name.
	Jitter time.Duration
	// RetryLost is how often a lost run is started again with the same due time. The first
	// interruptions by a drain or shutdown do not count.
	RetryLost int
	// AtMostOnce keeps a run that a drain or shutdown has interrupted from being started again.
	AtMostOnce bool
	// Retries is how often a failed run is started again with the same due time.
	Retries int
	// RetryDelay is the delay before the first of those retries. 0 means ten seconds.
	RetryDelay time.Duration
	// MaxConcurrent limits the entries of a Table that run at once on this instance. 0 means no limit.
	MaxConcurrent int
	Func          Func
	// RunsCommand is set if Func runs a command. A run is then lost if all processes of the node
	// get a termination signal during it.
	RunsCommand bool
}

// Func is the work of a schedule. It must return soon after ctx is done.
type Func func(ctx context.Context, r Run) error

// Run describes one call of a Func.
type Run struct {
	Name    string
	Due     time.Time // in the schedule's zone; for a plain trigger, the time of the trigger, which is never a whole second
	Attempt int       // from 1
	Manual  bool
	Lease   *coord.Lease
}

// Validate returns all errors in d, joined.
func (d Definition) Validate() error {
	_, err := compile(d, nil)
	return err
}

// compiled is a valid Definition. It is immutable.
type compiled struct {
	Definition
	expr           *Expression
	entry          string            // the text that Table.Set was given; "" outside tables
	since          time.Time         // when this instance was given the expression, on the monotonic clock
	slots          *slots            // of its table; nil without a limit
	workloadLabels map[string]string // the result of labels

	replan *syncutil.Broadcast // wakes the holder; passed on to the definition that replaces this one
}

// plansLike reports whether c and o agree on all that planInput.plan reads. A holder reads the
// other fields anew before each claim.
func (c *compiled) plansLike(o *compiled) bool {
	sameTimes := c.expr.is(o.expr.text, o.expr.zone.String()) && c.Jitter == o.Jitter
	sameMissed := c.Missed == o.Missed && c.Window == o.Window
	return sameTimes && sameMissed && c.RetryLost == o.RetryLost && c.AtMostOnce == o.AtMostOnce
}

// compile validates d. It reuses the parsed expression of former, which may be nil, if d has the same.
func compile(d Definition, former *compiled) (*compiled, error) {
	var expr *Expression
	var err error
	if former != nil && former.Expression == d.Expression && former.Zone == d.Zone {
		expr = former.expr
	} else {
		expr, err = Parse(d.Expression, d.Zone)
	}
	errs := []error{err}
	check := func(ok bool, format string, args ...any) {
		if !ok {
			errs = append(errs, fmt.Errorf(format, args...))
		}
	}
	check(strings.TrimSpace(d.Name) != "" && fsm.Check(&fsm.TriggerSchedule{Name: d.Name}, fsm.Version) == nil,
		"the name must be one line of 1 to %d bytes", fsm.MaxWorkloadKeyBytes)
	check(d.Name != "." && d.Name != "..", "the name cannot be part of a URL: choose another")
	check(d.Func != nil, "the function is nil")
	check(d.Missed >= RunLatest && d.Missed <= RunAll, "the policy for missed times is %d, which is unknown", d.Missed)
	check(d.Missed != RunAll || d.Window >= time.Second, "the window for missed times is %v: it must be at least 1s", d.Window)
	check(d.Missed == RunAll || d.Window == 0, "a window applies only if all missed times are run")
	check(d.Timeout == 0 || d.Timeout >= time.Millisecond, "the timeout is %v: it must be at least 1ms, or 0 for none", d.Timeout)
	check(d.Jitter >= 0, "the jitter is %v: it must not be negative", d.Jitter)
	check(d.RetryLost >= 0, "the number of retries after an interruption is %d: it must not be negative", d.RetryLost)
	check(d.Retries >= 0, "the number of retries after a failure is %d: it must not be negative", d.Retries)
	check(!d.AtMostOnce || d.Retries == 0 && d.RetryLost == 0, "a run that starts at most once cannot have retries: remove one of the options")
	check(d.RetryDelay == 0 || d.RetryDelay >= time.Millisecond && d.RetryDelay <= maxRetryDelay,
		"the retry delay is %v: it must be 1ms to 366d, or 0 for the default", d.RetryDelay)
	check(d.MaxConcurrent == 0, "MaxConcurrent applies only to a set of schedules: the runs of one schedule never overlap")
	if err := errors.Join(errs...); err != nil {
		return nil, fmt.Errorf("schedule %q: %w", d.Name, err)
	}
	return &compiled{Definition: d, expr: expr, workloadLabels: d.labels()}, nil
}

// offset returns the delay that the jitter adds. It is the same on every replica, so a move
// does not change it.
func (d *Definition) offset(clusterID string) time.Duration {
	if d.Jitter == 0 {
		return 0
	}
	h := fnv.New64a()
	h.Write([]byte(d.Name + "\x00" + clusterID))
	return time.Duration(h.Sum64() % uint64(d.Jitter))
}
