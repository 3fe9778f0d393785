package coord

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/asynclog"
	"github.com/miwnode/miwnode/internal/base/usercode"
	"github.com/miwnode/miwnode/internal/lease"
	"github.com/miwnode/miwnode/internal/shared/slotkey"
)

// AcquireOption configures [Acquire].
type AcquireOption func(*acquireOptions)

type acquireOptions struct {
	try               bool
	waitAtMost        time.Duration
	lockDelay         time.Duration
	minHold           time.Duration
	limit             int
	drainTimeout      time.Duration
	stuck             StuckConfig
	log               *slog.Logger
	allowsRequestLock bool   // see AllowRequestLocks
	forLock           bool   // the call is a request lock or the lock of a run; set by obtain
	owner             *grant // set for the lock of a run
	requestLock       *bool  // nil unless RequestLock was passed
}

// Try makes Acquire return fsm.ErrLeaseHeld instead of waiting if the key is not free.
func Try() AcquireOption { return func(o *acquireOptions) { o.try = true } }

// WaitAtMost makes Acquire return fsm.ErrWaitTimeout if the key is not granted within d. If
// Acquire could not even join the queue, the error also matches fsm.ErrNoQuorum or fsm.ErrUncertain.
func WaitAtMost(d time.Duration) AcquireOption {
	return func(o *acquireOptions) { o.waitAtMost = max(d, time.Nanosecond) }
}

// WithLockDelay prevents any grant of the key for d after the lease ends other than by a
// release.
func WithLockDelay(d time.Duration) AcquireOption {
	return func(o *acquireOptions) { o.lockDelay = d }
}

// WithMinHold prevents any other grant of the key until d after this one, however the lease
// ends. Release does not wait for that. With [Try], it keeps replicas whose timers fire slightly
// apart from all running a short job. d is at most fsm.MaxMinHold.
func WithMinHold(d time.Duration) AcquireOption {
	return func(o *acquireOptions) { o.minHold = d }
}

// Limit admits up to n holders of the key at once, from 1 to 1000, in the order in which they ask.
// Each gets a slot with a lease of its own; see [Lease.Slot]. Limit(1) is an ordinary acquire.
//
// If callers disagree about n, the lowest applies while its caller holds a slot or is first in the
// queue.
func Limit(n int) AcquireOption { return func(o *acquireOptions) { o.limit = n } }

// WithDrainTimeout sets how long the lease's context stays active after the instance starts
// draining. Defaults to the node's drain timeout.
func WithDrainTimeout(d time.Duration) AcquireOption {
	return func(o *acquireOptions) { o.drainTimeout = d }
}

// WithStuck sets what happens if the lease is not released in time. By default Acquire only
// reports this, because only the caller knows whether any work still runs under the lease.
func WithStuck(s StuckConfig) AcquireOption { return func(o *acquireOptions) { o.stuck = s } }

// WithLogger sets the logger of the lease. By default nothing is logged.
func WithLogger(log *slog.Logger) AcquireOption {
	return func(o *acquireOptions) { o.log = asynclog.Wrap(log) }
}

var discard = slog.New(slog.DiscardHandler)

// Acquire obtains a lease on key under the session of c's instance. By default it waits in a
// cluster-wide first-come, first-served queue until ctx is done; see [Try] and [WaitAtMost].
// Each call is a separate holder, so two calls in one process exclude each other.
//
// Acquire returns once the lease is usable: the session has enough validity left, and any work
// that this process ran under an earlier grant of the key has returned. It also waits for the
// node's Run to be called, and the node logs a warning if that takes three seconds.
//
// If ctx derives from that of a [Runner]'s or [Coordinator]'s run on the same node, a drain, a cordon
// or a shutdown does not refuse the lease while that run may continue. Its drain timeout is then the run's.
//
// Errors: fsm.ErrLeaseHeld; fsm.ErrWaitTimeout; fsm.ErrDraining and fsm.ErrClosing (this
// instance accepts no new leases); ErrSessionLost (the session was lost during the wait);
// fsm.ErrNoQuorum and fsm.ErrUncertain (ctx was done before the cluster responded); the cause
// of ctx. After an error the caller holds nothing: a grant whose response was lost is released.
func Acquire(ctx context.Context, c Cluster, key string, options ...AcquireOption) (*Lease, error) {
	if err := checkKey(key); err != nil {
		return nil, fmt.Errorf("acquire: %w", err)
	}
	if c == nil {
		return nil, fmt.Errorf("acquire %q: %w", key, fsm.Errorf(fsm.CodeInvalidArgument, "the cluster is nil"))
	}
	o := acquireOptions{limit: 1, drainTimeout: c.Holder().Timing.DrainTimeout, log: discard}
	optionErr := usercode.Apply(&o, options)
	if err := errors.Join(optionErr, o.stuck.Validate(), notNegative("lock delay", o.lockDelay), checkMinHold(o.minHold), slotkey.CheckLimit(o.limit), notNegative("drain timeout", o.drainTimeout)); err != nil {
		return nil, fmt.Errorf("acquire %q: %w", key, &fsm.Error{Code: fsm.CodeInvalidArgument, Message: err.Error()})
	}
	o.log = asynclog.WithNode(o.log, c.ID())
	defer c.WarnBeforeRun(key)()
	if o.waitAtMost > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, o.waitAtMost, fsm.Errorf(fsm.CodeWaitTimeout, "not granted within %v", o.waitAtMost))
		defer cancel()
	}
	l, err := obtain(ctx, c, key, o)
	if err != nil {
		return nil, fmt.Errorf("acquire %q: %w", key, err)
	}
	return l, nil
}

func acquire(ctx context.Context, c Cluster, key string, o acquireOptions) (*Lease, error) {
	a := &acquirer{c: c, key: key, kind: fsm.HolderLock, wait: !o.try, lockDelay: o.lockDelay, minHold: o.minHold, forLock: o.forLock}
	if o.limit > 1 {
		a.limit = uint32(o.limit)
	}
	a.runCleanup = func(leave func()) { go leave() }
	g, err := a.acquire(ctx)
	if err != nil {
		return nil, err
	}
	run, err := awaitUsable(g, o.try)
	g.acquireCtx.end()
	if err != nil {
		go g.abandon(ctx, o.minHold > 0)
		return nil, err
	}
	holder := c.Holder()
	requestLock := o.forLock && o.owner == nil
	if requestLock {
		if deadline := holder.Locks.DrainDeadline(); !deadline.IsZero() {
			o.drainTimeout = min(o.drainTimeout, time.Until(deadline))
		}
	}
	l := g.open(ctx, o.drainTimeout, holder.Timing.KillTimeout)
	pcs := make([]uintptr, 16)
	l.handle = &handle{
		lease: l, run: run, requestLock: requestLock, owner: o.owner, log: o.log,
		releasing: make(chan struct{}), acquiredAt: pcs[:runtime.Callers(4, pcs)],
	}
	run.Started()
	l.handle.watcher.Go(func() { l.handle.watch(o.stuck) })
	return l, nil
}

// abandon gives up a grant under which nothing has run. That also ends its minimum hold, if it has one.
func (g *grant) abandon(ctx context.Context, hasMinHold bool) {
	if hasMinHold {
		g.cancelWait(ctx, g.c)
		return
	}
	_ = g.release(context.WithoutCancel(ctx), leaveTimeout, nil) // on failure the node releases the unclaimed grant
	g.unclaim()
}

// slotTimeout limits how long Acquire with Try waits for an earlier local run under the same
// key.
const slotTimeout = time.Second

// awaitUsable waits until no other local run uses the key and the session has enough validity
// left.
func awaitUsable(g *grant, try bool) (run *lease.Run, err error) {
	slot, ctx := context.Context(g.acquireCtx), context.Context(g.acquireCtx)
	if try {
		var cancel context.CancelFunc
		slot, cancel = context.WithTimeoutCause(ctx, slotTimeout, fsm.Errorf(fsm.CodeLeaseHeld, "an earlier run of this process under the key has not returned"))
		defer cancel()
	}
	if run, err = g.admit(slot, ctx); err == nil {
		return run, nil
	}
	if run != nil {
		run.Returned()
	}
	if errors.Is(err, errGrantEnding) {
		err = contextError(ctx, ErrSessionLost)
	}
	return nil, err
}

func checkMinHold(d time.Duration) error {
	if d < 0 || d > fsm.MaxMinHold {
		return fmt.Errorf("minimum hold is %v: it must be between 0s and %v", d, fsm.MaxMinHold)
	}
	return nil
}

func notNegative(field string, d time.Duration) error {
	if d < 0 {
		return fmt.Errorf("%s is %v: it must not be negative", field, d)
	}
	return nil
}
