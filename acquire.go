package miwnode

import (
	"context"
	"fmt"
	"time"

	"github.com/miwnode/miwnode/coord"
)

// AcquireOption configures [App.Acquire].
type AcquireOption = coord.AcquireOption

// Limit admits up to n holders of the key at once, from 1 to 1000. Each has its own token and its
// own slot, which the lease's Slot method returns. The key of its lease is KEY#SLOT.
//
// If callers disagree about n, the lowest applies while its caller holds a slot or is first in the
// queue. An Acquire without a limit counts as Limit(1).
func Limit(n int) AcquireOption { return coord.Limit(n) }

// Try makes [App.Acquire] fail with [ErrHeld] instead of waiting.
func Try() AcquireOption { return coord.Try() }

// WaitAtMost makes [App.Acquire] fail with [ErrWaitTimeout] if the key is not granted within d.
// If the cluster did not respond in that time, the error also matches [ErrNoQuorum] or
// [ErrUncertain], so test for those first.
func WaitAtMost(d time.Duration) AcquireOption { return coord.WaitAtMost(d) }

// RequestLock sets whether a call of [App.Acquire] is a request lock or a background job, whatever its
// context and its other options are.
func RequestLock(on bool) AcquireOption { return coord.RequestLock(on) }

// Acquire waits for a lease on key until ctx is done. The callers of all replicas are served first
// come, first served. Use the lease's Context for the work, and call its Release afterwards.
//
// Declared work, such as a singleton or a scheduled run, should pass its own context or one derived from
// it. No cordon, drain or shutdown then refuses the call for as long as that run may continue, and the
// lease's context ends with the run's drain timeout.
//
// Otherwise a call is a request lock if ctx has a deadline or derives from a request of a [net/http.Server],
// or if it passes [WaitAtMost]. Any other call is a background job. [RequestLock] overrides this.
//
// A background job fails with [ErrDraining] or [ErrClosing] as soon as its replica is drained or begins
// to stop, and fails if the replica loses its session during the wait. It gets no grant during a cordon.
//
// A request lock also works on a replica that is cordoned, drained or stopping. In the last two cases the
// lease's Draining channel is closed, and its context ends with the drain timeout. A caller that is
// waiting when its replica enters such a state, or loses its session, moves to the end of the queue.
//
// A drain still moves a request lock that is held until it is told to stop. Once its holder has called
// Draining or UntilDrain and released its lease during a drain or shutdown, or the drain timeout has
// cancelled the lease, this replica refuses that key with [ErrDraining] or [ErrClosing] until the drain ends.
// A request handler should therefore use only the lease's Context.
//
// After an error the caller holds nothing. Besides the errors that the options describe, a request lock
// fails with [ErrClosing] once a stopping replica has no work, locks or waiting callers left, or half
// its drain timeout has passed. If ctx is done before the cluster has responded, the error matches
// [ErrNoQuorum] or [ErrUncertain].
//
// Acquire waits for Run to be called, and logs a warning if that takes three seconds. Declare work
// that must precede everything else with [App.Once] instead.
func (a *App) Acquire(ctx context.Context, key string, options ...AcquireOption) (*Lease, error) {
	if a.svc.Simulated() { // miwtest starts the node first, so coord.Acquire would not wait
		if err := a.awaitRun(ctx, key); err != nil {
			return nil, fmt.Errorf("acquire %q: %w", key, err)
		}
	}
	return coord.Acquire(a.router.NewContext(ctx), a.svc.Cluster, key, append([]AcquireOption{coord.WithLogger(a.svc.Log), coord.AllowRequestLocks()}, options...)...)
}
