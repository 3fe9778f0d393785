package miwgocron

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/go-co-op/gocron/v2"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
)

// keyPrefix precedes a job's name in the key of its lease.
const keyPrefix = "gocron:"

// maxLockTimeout bounds how late a job starts while the cluster has no leader.
const maxLockTimeout = 10 * time.Second

// Locker is a gocron.Locker. Each run of a job holds a lease on "gocron:" followed by the job's
// name. It is safe for concurrent use.
type Locker struct {
	cluster coord.Cluster
	timeout time.Duration
	options []coord.AcquireOption
	leases  sync.Map // job name → *coord.Lease; the node allows one per key at a time
}

var _ gocron.Locker = (*Locker)(nil)

// NewLocker returns a Locker that keeps a job from starting again, on any replica, until minHold
// after it was last locked. Choose a minHold of more than twice the difference between the
// replicas' clocks, and at most half the job's interval. The options apply to each lease.
func NewLocker(c coord.Cluster, minHold time.Duration, options ...coord.AcquireOption) (*Locker, error) {
	if c == nil {
		return nil, fsm.Errorf(fsm.CodeInvalidArgument, "gocron locker: the cluster is nil")
	}
	if minHold <= 0 || minHold > fsm.MaxMinHold {
		return nil, fsm.Errorf(fsm.CodeInvalidArgument, "gocron locker: the minimum hold is %v: it must be positive and at most %v; try half the job's interval", minHold, fsm.MaxMinHold)
	}
	return &Locker{
		cluster: c,
		// A request that could wait out another replica's hold, for example during a partition,
		// would run the job a second time.
		timeout: min(minHold/2, maxLockTimeout),
		options: append(slices.Clone(options), coord.Try(), coord.WithMinHold(minHold)),
	}, nil
}

// Lock acquires the lease of the named job without queueing. The error matches fsm.ErrLeaseHeld
// if the job is running or started less than the minimum hold ago. Lock gives up after half the
// minimum hold, or 10 seconds if that is less.
func (l *Locker) Lock(ctx context.Context, name string) (gocron.Lock, error) {
	deadline := time.Now().Add(l.timeout)
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	lease, err := coord.Acquire(ctx, l.cluster, keyPrefix+name, l.options...)
	if err != nil {
		return nil, err
	}
	if time.Now().After(deadline) { // the process was paused, and the grant beat the timer
		_ = lease.Release(ctx) // on failure the node keeps trying
		return nil, fmt.Errorf("lock job %q: granted after more than %v: %w", name, l.timeout, context.DeadlineExceeded)
	}
	l.leases.Store(name, lease)
	return &lock{locker: l, name: name, lease: lease}, nil
}

// Task returns a task that calls job with the lease that Lock acquired for the run. The job's
// context is also cancelled when the lease's is. name must be the job's gocron.WithName.
func (l *Locker) Task(name string, job coord.Func) gocron.Task {
	return gocron.NewTask(func(ctx context.Context) error {
		lease, ok := l.leases.Load(name)
		if !ok {
			return fmt.Errorf("job %q is not locked: give it gocron.WithName(%[1]q), and use this Locker without an Elector", name)
		}
		return runUnder(ctx, lease.(*coord.Lease), job)
	})
}

type lock struct {
	locker *Locker
	name   string
	lease  *coord.Lease
}

// Unlock releases the lease. It does not wait for the minimum hold.
func (l *lock) Unlock(ctx context.Context) error {
	l.locker.leases.CompareAndDelete(l.name, l.lease)
	return l.lease.Release(ctx)
}
