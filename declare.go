package miwnode

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/usercode"
	"github.com/miwnode/miwnode/internal/shared/errdetail"
)

// Lease is the exclusive right to a key, under which work runs. It is safe for concurrent use.
// Its methods are documented in package coord:
//
//   - [coord.Lease.Key], [coord.Lease.Slot]: what is leased
//   - [coord.Lease.Token]: the fencing token, to send with every write
//   - [coord.Lease.Sleep], [coord.Lease.Draining], [coord.Lease.UntilDrain]: when the work should
//     finish, as during a deploy
//   - [coord.Lease.Go]: starts a goroutine that belongs to the run
//   - [coord.Lease.Context], [coord.Lease.Valid], [coord.Lease.Confirm]: whether the work may still act
//   - [coord.Lease.Checkpoint], [coord.Lease.LastCheckpoint], [coord.Lease.DeleteCheckpoint]: progress
//     that is stored for the next holder
//   - [coord.Lease.AddLoad]: the work that a workload has done, by which its group is balanced
//   - [coord.Lease.Heartbeat]: a sign of progress, for work that has a StallTimeout
//   - [coord.Lease.Record]: counts one tick of a job, for [App.Jobs]
//   - [coord.Lease.Release]: gives up a lease from [App.Acquire]; the App releases those of declared work
//   - [coord.Lease.Transfer]: passes the lease to an instance that waits for it
//
// This package repeats their common errors, such as [ErrLost], [ErrRevoked] and [ErrUncertain].
type Lease = coord.Lease

// SingletonConfig configures [App.Singleton] and [App.Once]. Its common fields are durations:
//
//   - StallTimeout fails a run that does not call Heartbeat on its lease for this long. The
//     default is no limit.
//   - RestartDelay is the time between a run that returned nil and the next. The default is the
//     node's renew interval, 2 s, and a negative value means none.
//   - Drain.Timeout is how long a run may continue after it is asked to finish. The default is
//     the node's drain timeout, 30 s.
//   - Backoff.Initial and Backoff.Max bound the delay before this replica tries again after a
//     failure.
//
// [coord.RunnerConfig] describes the others. A singleton starts with Drain.Resume set, graceful
// rebalancing and the App's logger.
type SingletonConfig = coord.RunnerConfig

// Singleton runs work on one of the replicas that declare the key. If work returns nil, it is
// called again after the node's renew interval, under the same lease. If it fails or panics,
// the lease passes to another replica.
//
// A key that needs an owner goes to the replica with the least work, and may wait up to 0.5 s for
// more replicas to ask for it. With Prepare, replicas get it in the order of their arrival.
//
// The work should finish when l.Draining is closed, and must return soon after ctx is done.
// If it outlives a lost lease, the process exits with code 75. To move work that hangs, set
// StallTimeout and call l.Heartbeat as the work makes progress.
//
// "miwnode pause KEY" drains the run, and no replica runs the work until "miwnode resume KEY".
func (a *App) Singleton(key string, work func(ctx context.Context, l *Lease) error, options ...func(*SingletonConfig)) {
	cfg := a.svc.RunnerConfig()
	cfg.Rebalance = coord.RebalanceGraceful
	optionErr := usercode.Apply(&cfg, options)
	a.declare(declaration{"singleton", key}, func() error {
		if optionErr != nil {
			return optionErr
		}
		return a.svc.Singleton(key, a.wrap("singleton", key, work), func(c *SingletonConfig) { *c = cfg })
	})
}

// Once runs work under a lease on the key name until it has succeeded once in the cluster, as for
// a migration. On this replica, all other declared work and readiness wait for that. So a rollout
// halts while work fails, and the replicas that do not declare it keep working. Several calls of
// Once take effect in order.
//
// Work succeeds if it returns nil while its lease is valid and ctx is not done. Work that watches
// for a drain, with l.Draining, l.UntilDrain, a Drainable or the Stopping hook, must also return before
// one begins. Otherwise it may have stopped early, so it runs again and can resume from a checkpoint. So
// does work during which a service manager sent SIGTERM to all processes of the replica. Work that stops
// early for any other reason must return an error. A failure is retried after a backoff, on any replica
// that declares name.
//
// Work must be safe to repeat. It runs again if its replica crashes before the success is
// recorded, in a new cluster, and after "miwnode checkpoint delete NAME".
func (a *App) Once(name string, work func(ctx context.Context, l *Lease) error, options ...func(*SingletonConfig)) {
	cfg := a.svc.RunnerConfig()
	optionErr := usercode.Apply(&cfg, options)
	a.declare(declaration{"once", name}, func() error {
		if optionErr != nil {
			return optionErr
		}
		if work == nil {
			return errNilFunc
		}
		return a.svc.Once(name, a.wrap("once", name, work), cfg)
	})
}

// declaration identifies a piece of declared work.
type declaration struct{ kind, name string }

func (d declaration) String() string { return fmt.Sprintf("%s %q", d.kind, d.name) }

var errNilFunc = errors.New("the function is nil")

// declare calls add with a.mu held, unless d is late or a duplicate. It records the error for
// Run, and also returns it.
func (a *App) declare(d declaration, add func() error) (err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	switch {
	case a.ran:
		err = fmt.Errorf("%v is declared after Run: declare all work first", d)
		a.svc.Log.Error("late declaration", "error", err)
		a.svc.Fail(err)
		return err
	case a.declared[d]:
		err = fmt.Errorf("%v is declared twice: give each its own name", d)
	default:
		a.declared[d] = true
		if err = add(); err == nil {
			return nil
		}
		err = declarationError(d, err)
	}
	a.errs = append(a.errs, err)
	return err
}

// declarationError returns err with d as its subject, in place of the one that it has.
func declarationError(d declaration, err error) error {
	text := errdetail.Message(err)
	if _, cause, ok := strings.Cut(text, fmt.Sprintf("%q: ", d.name)); ok {
		text = strings.TrimPrefix(cause, fsm.CodeInvalidArgument.String()+": ")
	}
	return fmt.Errorf("%v: %s", d, text)
}

// checkKeys refuses singletons, onces and schedules whose keys belong to other work, which would
// compete with them.
func (a *App) checkKeys() (errs []error) {
	for d := range a.declared {
		group, _, ok := strings.Cut(d.name, "/")
		if d.kind == "once" && a.declared[declaration{"singleton", d.name}] {
			errs = append(errs, fmt.Errorf("%v: a singleton has the same key: give each its own name", d))
		}
		if d.kind == "schedule" && ok && a.declared[declaration{"schedules", group}] {
			errs = append(errs, fmt.Errorf("%v: the names under %s/ belong to the schedules %q: choose another name", d, group, group))
		}
		if (d.kind == "singleton" || d.kind == "once") && ok && (isReservedGroup(group) || a.declared[declaration{"group", group}]) {
			errs = append(errs, fmt.Errorf("%v: the keys under %s/ belong to the group %q: choose another key", d, group, group))
		}
	}
	slices.SortFunc(errs, func(a, b error) int { return strings.Compare(a.Error(), b.Error()) })
	return errs
}

func isReservedGroup(name string) bool { return name == fsm.WorkersGroup || name == fsm.SchedulesGroup }
