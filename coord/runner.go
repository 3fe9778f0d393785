package coord

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"strings"
	"sync"
	"time"
	"unicode"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/asynclog"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/base/usercode"
	"github.com/miwnode/miwnode/internal/shared/attention"
)

// Func is the work of a [Runner]. It runs while the lease is held and must return soon after
// ctx is cancelled. context.Cause(ctx) gives the reason.
type Func func(ctx context.Context, l *Lease) error

// RestartPolicy determines what a Runner does when a run returns on its own.
type RestartPolicy uint8

// Restart policies. A run fails if it returns an error, panics, stalls or calls runtime.Goexit. A
// failure always releases the lease immediately, so that another instance can try.
const (
	// RestartAlways keeps the lease after a run that returned nil and runs the function again
	// after the restart delay. After a failure, the Runner backs off and queues again.
	RestartAlways RestartPolicy = iota
	// RestartOnFailure stops the Runner after a run that returned nil. After a failure, the
	// Runner backs off and queues again.
	RestartOnFailure
	// RestartNever stops the Runner after its first run.
	RestartNever
)

func (p RestartPolicy) String() string {
	switch p {
	case RestartAlways:
		return "always"
	case RestartOnFailure:
		return "on_failure"
	case RestartNever:
		return "never"
	}
	return fmt.Sprintf("restart_policy_%d", uint8(p))
}

// Rebalance determines how a run is stopped when its lease is transferred to another instance.
type Rebalance uint8

// Rebalance modes.
const (
	// RebalanceImmediate cancels the run's context immediately.
	RebalanceImmediate Rebalance = iota
	// RebalanceGraceful lets the run finish, as in a drain.
	RebalanceGraceful
)

// RunnerConfig configures a [Runner]. Zero fields use their defaults.
type RunnerConfig struct {
	// Name identifies the work in the log. Defaults to the key.
	Name string
	// LockDelay prevents any grant of the key for this long after the lease ends other than by
	// a release. Defaults to 0.
	LockDelay time.Duration

	// Restart is the restart policy. Defaults to RestartAlways.
	Restart RestartPolicy
	// RestartDelay is the time between a run that returned nil and the next.
	// Defaults to the node's renew interval; negative means none.
	RestartDelay time.Duration
	// Backoff is the delay after a failed run before the Runner queues again.
	Backoff Backoff
	// MaxFailures stops the Runner with a *FailedError after this many consecutive failures. A
	// run that lasts longer than Backoff.Max resets the count. Defaults to no limit.
	MaxFailures int
	// StallTimeout fails a run that does not call [Lease.Heartbeat] for this long, counted from
	// the call of the function. Its context is cancelled with [ErrStalled]. If it has not returned
	// after the node's stop budget, the process exits; see StuckConfig.WhileHeld. A pause of the
	// whole process does not count. It is at least 100 ms, and defaults to no limit.
	StallTimeout time.Duration

	// Prepare, if set, does setup that needs no mutual exclusion before the first run of each
	// grant. It is called without the lease as soon as the Runner is at the head of the queue,
	// so that a hot standby can start immediately. Otherwise it is called under the new lease.
	// Its context is cancelled when Run is about to return.
	Prepare func(ctx context.Context) error
	// Drain configures how a run is stopped while its lease is still held.
	Drain DrainConfig
	// Stuck configures what happens to a run that does not return in time.
	Stuck StuckConfig
	// Rebalance determines how a run is stopped when its lease is transferred. Defaults to
	// RebalanceImmediate.
	Rebalance Rebalance

	// Hooks are called for the Runner's events.
	Hooks Hooks
	// Logger receives the log; nil discards it. Its handler runs on a separate goroutine, and
	// records are dropped if it blocks or fails.
	Logger *slog.Logger
}

// Validate returns all errors in c, joined. Each names the field and its valid values.
func (c RunnerConfig) Validate() error {
	errs := []error{c.Backoff.Validate(), c.Drain.Validate(), c.Stuck.Validate(), checkStallTimeout(c.StallTimeout)}
	bad := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	if c.Name != "" && (strings.TrimSpace(c.Name) == "" || strings.ContainsFunc(c.Name, unicode.IsControl)) {
		bad("Name is %q: it must not be blank or contain control characters; leave it empty to use the key", c.Name)
	}
	if c.LockDelay < 0 {
		bad("LockDelay is %v: it must not be negative; 0 means none", c.LockDelay)
	}
	if c.Restart > RestartNever {
		bad("Restart is %v: it must be RestartAlways, RestartOnFailure or RestartNever", c.Restart)
	}
	if c.MaxFailures < 0 {
		bad("MaxFailures is %d: it must not be negative; 0 means no limit", c.MaxFailures)
	}
	if c.Rebalance > RebalanceGraceful {
		bad("Rebalance is %d: it must be RebalanceImmediate or RebalanceGraceful", c.Rebalance)
	}
	return errors.Join(errs...)
}

// withDefaults returns c with its zero fields set from the node's settings.
func (c RunnerConfig) withDefaults(cl Cluster, key string) RunnerConfig {
	c.Name = cmp.Or(c.Name, key)
	c.RestartDelay = max(0, cmp.Or(c.RestartDelay, cl.Holder().Timing.RenewInterval))
	c.Backoff = c.Backoff.withDefaults()
	c.Drain.Timeout = cmp.Or(c.Drain.Timeout, cl.Holder().Timing.DrainTimeout)
	c.Drain.KillTimeout = cmp.Or(c.Drain.KillTimeout, cl.Holder().Timing.KillTimeout)
	c.Stuck = c.Stuck.withDefaults(cl, PolicyExit)
	c.Logger = asynclog.WithNode(asynclog.Wrap(c.Logger), cl.ID())
	return c
}

// Runner runs a function in at most one process at a time, among all processes that run a
// Runner with the same key. It is safe for concurrent use.
type Runner struct {
	c          Cluster
	key        string
	work       Func
	cfg        RunnerConfig
	err        error // configuration error
	events     hookQueue
	preparer   preparer
	refusal    attention.Refusal
	background sync.WaitGroup // goroutines that report stuck runs to the cluster
	planned    bool           // a planner grants the key; the Runner does not queue
	once       bool           // the work is an App's Once, to which no pause applies
	paused     bool           // as last logged
	// graceful reports whether a run may finish before its lease is transferred.
	graceful func() bool
	// waitsForHandover reports whether a drain should wait for the next owner to prepare. nil
	// means never.
	waitsForHandover func() bool

	mu      sync.Mutex
	running bool
	status  Status
}

// NewRunner returns a Runner that runs work under a lease on key. Options modify the
// configuration:
//
//	coord.NewRunner(n, "singleton:mailer", work, func(c *coord.RunnerConfig) {
//		c.Restart = coord.RestartOnFailure
//	})
//
// NewRunner validates the configuration. [Runner.Err] returns any error, and Run returns the
// same error immediately.
func NewRunner(c Cluster, key string, work Func, options ...func(*RunnerConfig)) *Runner {
	var cfg RunnerConfig
	optionErr := usercode.Apply(&cfg, options)
	errs := []error{optionErr, checkKey(key), cfg.Validate()}
	if c == nil {
		errs = append(errs, errors.New("the cluster is nil"))
	}
	if work == nil {
		errs = append(errs, errors.New("the function is nil"))
	}
	if err := errors.Join(errs...); err != nil {
		return &Runner{
			c: c, key: key, status: Status{Key: key, State: StateIdle},
			err: &fsm.Error{Code: fsm.CodeInvalidArgument, Message: fmt.Sprintf("runner of %q: %v", key, err)},
		}
	}
	return newRunner(c, key, work, cfg.withDefaults(c, key))
}

// newRunner returns a Runner for a validated configuration with defaults applied.
func newRunner(c Cluster, key string, work Func, cfg RunnerConfig) *Runner {
	r := &Runner{c: c, key: key, work: work, cfg: cfg, status: Status{Key: key, State: StateIdle}}
	r.graceful = func() bool { return r.cfg.Rebalance == RebalanceGraceful }
	r.status.Name = r.cfg.Name
	r.events.log = r.cfg.Logger.With(slog.String("runner", r.cfg.Name), slog.String("key", key))
	r.preparer = preparer{prepare: r.cfg.Prepare, log: &r.events}
	return r
}

// Key returns the key of the Runner's lease.
func (r *Runner) Key() string { return r.key }

// Err returns the configuration error, if any.
func (r *Runner) Err() error { return r.err }

// Run queues for the key and runs the function while it holds the lease. It repeats this until
// ctx is cancelled, the instance drains or the restart policy stops it.
// An operator's pause of the key drains the run, and Run then waits in the queue. Of the waiting
// Runners without Prepare, the one whose node has the least work gets the key.
//
// Cancelling ctx drains this Runner. The run has up to the drain timeout to finish before its
// context is cancelled. Run releases the lease after the function has returned, and then
// returns. Under PolicyHold, Run reports a stuck run and waits for it indefinitely.
//
// Run returns nil after a stop, a drain, or a successful run that is not restarted. It returns
// a *FailedError if the restart policy allows no further attempt, and ErrRunning if another
// call is in progress. No goroutine outlives Run, except those that the function started and
// those blocked in RequestDrain or in the Logger's handler.
func (r *Runner) Run(ctx context.Context) error {
	if r.err != nil {
		return r.err
	}
	r.mu.Lock()
	if r.running {
		r.mu.Unlock()
		return ErrRunning
	}
	r.running = true
	r.mu.Unlock()

	defer r.c.AddAttentionSource(r.findings)()
	life, end := context.WithCancel(context.WithoutCancel(ctx))
	r.preparer.ctx = life
	r.events.emit(slog.LevelDebug, "runner started", nil, slog.String("instance", r.c.InstanceID()))

	err := r.loop(ctx)

	end()
	r.preparer.work.Wait()
	r.background.Wait()
	r.preparer.reset()
	r.set(func(s *Status) { s.State, s.Token = StateStopped, 0 })
	stopped := r.cfg.Hooks.Stopped
	r.events.emit(slog.LevelDebug, "runner stopped", hook(stopped != nil, func() { stopped(err) }))
	r.events.flush()
	asynclog.Flush(r.events.log)
	r.mu.Lock()
	r.running = false
	r.mu.Unlock()
	return err
}

// loop acquires the key, holds it and applies the restart policy, until Run must return.
func (r *Runner) loop(ctx context.Context) error {
	r.once = r.c.AwaitsOnce(r.key)
	r.resumeBackoff(ctx)
	failures := 0
	for {
		if ctx.Err() != nil {
			return nil
		}
		if cause := r.c.Holder().HaltCause(); cause != nil {
			if !errors.Is(cause, ErrDrained) || !r.cfg.Drain.Resume {
				return nil
			}
			r.set(func(s *Status) { s.State = StateSuspended })
			if !r.awaitUndrain(ctx) {
				return nil
			}
			continue
		}
		g, err := r.acquire(ctx)
		if err != nil {
			if ctx.Err() == nil && r.c.Holder().HaltCause() == nil {
				level := slog.LevelWarn
				if errors.Is(err, ErrSessionLost) { // see lossLevel
					level = slog.LevelDebug
				}
				r.events.emit(level, "cannot queue for the lease; retrying", nil, slog.Any("error", err))
				r.wait(ctx, r.c.Holder().Timing.RenewInterval/2)
			}
			continue
		}

		end := r.hold(ctx, g)
		switch {
		case end.completed && r.cfg.Restart != RestartAlways:
			return nil
		case end.beginErr != nil:
			r.events.emit(slog.LevelWarn, "cannot start a run; queueing again", nil, slog.Any("error", end.beginErr))
			r.wait(ctx, r.c.Holder().Timing.RenewInterval/2)
			continue
		}
		if end.ranWell {
			failures = 0
			r.set(func(s *Status) { s.Failures = 0 })
		}
		if end.failure == nil {
			continue
		}
		failures++
		if r.cfg.Restart == RestartNever || r.cfg.MaxFailures > 0 && failures >= r.cfg.MaxFailures {
			if errors.Is(end.failure, ErrStalled) { // the error lacks the whole stack
				r.events.emit(slog.LevelWarn, "run failed; stopping", nil, slog.Any("error", end.failure), stallStack(end.failure))
			}
			return &FailedError{Key: r.key, Failures: failures, Err: end.failure}
		}
		delay := r.cfg.Backoff.Delay(failures, rand.Float64())
		r.failed(end.failure, failures, delay)
		if r.backOff(ctx, delay) {
			failures = 0
			r.set(func(s *Status) { s.Failures = 0 })
		}
	}
}

func (r *Runner) acquire(ctx context.Context) (*grant, error) {
	r.set(func(s *Status) { s.State, s.Token = StateWaiting, 0 })
	a := &acquirer{c: r.c, key: r.key, kind: r.holderKind(), wait: true, lockDelay: r.cfg.LockDelay}
	a.runCleanup = func(leave func()) { leave() }
	if !r.once {
		a.onPause = r.notePause
	}
	if r.cfg.Prepare != nil {
		a.onFirstInLine = r.preparer.begin
	}
	g, err := a.acquire(ctx)
	// Queue under the next session without a pause, or a former holder takes all its keys back.
	for errors.Is(err, ErrSessionLost) && a.sessionWasEnding() {
		g, err = a.acquire(ctx)
	}
	if err == nil {
		g.acquireCtx.end()
	}
	return g, r.refusal.Note(err)
}

// internal reports whether the Runner does the cluster's own work, such as planning a group.
func (r *Runner) internal() bool { return strings.HasPrefix(r.key, "miw/") }

// holderKind returns the kind of the Runner's holders, which decides its turn in the queue.
func (r *Runner) holderKind() fsm.HolderKind {
	switch {
	case r.once:
		return fsm.HolderOnce
	case r.cfg.Prepare != nil, r.internal(): // a standby is the head of its queue; a planner is not work
		return fsm.HolderRunner
	}
	return fsm.HolderSpread
}

// wait waits for d, or until ctx is cancelled or the instance halts.
func (r *Runner) wait(ctx context.Context, d time.Duration) {
	until := within(ctx, r.c.Holder().Halted())
	defer until.end()
	_ = syncutil.Sleep(until, d)
}

// awaitUndrain waits until the instance accepts work again. It returns false if ctx is
// cancelled or the node closes first.
func (r *Runner) awaitUndrain(ctx context.Context) bool {
	wake, unwatch := r.c.Watch(fsm.InstanceTopic(r.c.InstanceID()))
	defer unwatch()
	for {
		switch cause := r.c.Holder().HaltCause(); {
		case cause == nil:
			return true
		case errors.Is(cause, ErrShutDown):
			return false
		}
		select {
		case <-wake:
		case <-r.c.Holder().Closing():
		case <-ctx.Done():
			return false
		}
	}
}

// hook returns f if set is true, and nil otherwise.
func hook(set bool, f func()) func() {
	if set {
		return f
	}
	return nil
}
