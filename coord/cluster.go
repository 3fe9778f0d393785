package coord

import (
	"context"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/attention"
)

// Cluster is what this package needs from a node. Programs pass a *node.Node, or a type that embeds
// one. Later releases may add methods.
//
// All methods must be safe for concurrent use. The value must be comparable, such as a
// pointer, because users of the same Cluster share its watches. T, M and S are defined in the
// package documentation.
type Cluster interface {
	Locks

	// ID identifies the node in log records.
	ID() string
	// InstanceID identifies the instance that work is assigned to: host:pid:uuid.
	InstanceID() string

	// Submit proposes a command and returns its result once the local replica has applied it.
	// A rejected command yields a result with a code, not an error. Submit retries under one
	// request ID until ctx is done. fsm.ErrNoQuorum means that the command was not applied;
	// fsm.ErrUncertain means that it may have been.
	Submit(ctx context.Context, op fsm.Op) (*fsm.Result, error)
	// View returns the local replica of the replicated state.
	View() *fsm.View
	// Watch signals on wake after any of the topics changes. Signals coalesce: the channel
	// buffers one.
	Watch(topics ...string) (wake <-chan struct{}, stop func())
	// Barrier returns once the local replica includes every write acknowledged by any node
	// before the call.
	Barrier(ctx context.Context) error

	// Session waits until this instance has an open, valid session and returns its ID.
	Session(ctx context.Context) (id string, err error)
	// SessionEnding returns a channel that is closed when work under the session must be
	// cancelled: T - M - S after the last confirmed keep-alive was sent. A session that is
	// ending never recovers.
	SessionEnding(id string) <-chan struct{}
	// SessionEnded returns a channel that is closed when work under the session must be
	// stopped by force: T - M after that keep-alive was sent.
	SessionEnded(id string) <-chan struct{}
	// Trusted returns the session's remaining validity, the time until it is ending. The
	// result is zero or negative if the session is not valid.
	Trusted(id string) time.Duration
	// Confirm returns once a keep-alive sent after the call has been confirmed and the local
	// replica has caught up with the response.
	Confirm(ctx context.Context, id string) error

	// Claim registers a local holder that waits for or holds key. The node releases a grant
	// that stays unclaimed for a second. drop removes the claim.
	Claim(key, holder string) (drop func())
	// Begin waits until no other run in this process uses key, then registers a run. Until
	// Returned is called, the node keeps the session alive and the data directory locked.
	// If the node is releasing the grant, Begin waits until View shows that it has ended. Once a
	// closing node has stopped waiting for runs, Begin returns fsm.ErrClosing.
	Begin(ctx context.Context, key string, token uint64) (run uint64, err error)
	// Started reports that the run's work is starting, and Finished that it has stopped.
	// Finished is called before the lease is released, so no other run can have started yet.
	// The work may act only between the two calls.
	Started(run uint64)
	Finished(run uint64)
	// Rest reports that the run has succeeded, and that its holder waits until the next one is due.
	// The time until done is called is not downtime. Call Rest before Finished.
	Rest(run uint64) (done func())
	// Stopping reports that the run was asked to stop.
	Stopping(run uint64)
	// Stuck reports that the run did not return in time; stack shows where it is blocked.
	Stuck(run uint64, stack string)
	// Returned reports that the run has returned, which lets another local run use its key.
	Returned(run uint64)

	// Draining reports whether the instance is marked as draining or the node is closing.
	// Changes wake watchers of fsm.InstanceTopic(InstanceID()).
	Draining() bool
	// Closing returns a channel that is closed when the node starts to shut down.
	Closing() <-chan struct{}

	// HeldUp returns how long the process was paused, if it has only just resumed.
	HeldUp() time.Duration
	// SimulatedExit returns the function that ends a simulated process, or nil for a real one.
	SimulatedExit() func(code int)
	// ClusterTime returns the time on which the members agree, and whether that is known yet.
	ClusterTime() (now time.Time, known bool)

	// Terminations returns the number of termination signals that the node's guard has reported, or
	// false without a guard.
	Terminations() (count uint64, guarded bool)

	// AwaitsOnce reports whether the node is not ready until the work under key has succeeded.
	AwaitsOnce(key string) bool
	// WarnBeforeRun logs advice unless the node is started or stop is called soon.
	WarnBeforeRun(key string) (stop func())
	// AddAttentionSource lists the findings of s in the node's status until remove is called.
	AddAttentionSource(s attention.Source) (remove func())

	// DrainTimeout, KillTimeout, StopBudget and RenewInterval return the node's settings, which this
	// package uses as defaults.
	DrainTimeout() time.Duration
	KillTimeout() time.Duration
	StopBudget() time.Duration
	RenewInterval() time.Duration
}

// Locks is what a request lock needs to work on a node that is drained, cordoned or stopping.
type Locks interface {
	// BeginLock makes a stopping node wait until end is called. The call must fail once closed
	// is done.
	BeginLock() (closed context.Context, end func())
	// LockSession waits for a valid session that can be granted a lease, and returns its ID.
	LockSession(ctx context.Context) (string, error)
	// DrainDeadline returns when the drain timeout of a stopping node ends, or else zero.
	DrainDeadline() time.Time
	// Yield records that a holder gave up key for the current drain or shutdown, if there is one.
	Yield(key string)
	// Yielded reports whether Yield was called for key during the current drain or shutdown.
	Yielded(key string) bool
}
