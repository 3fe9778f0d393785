package coord

import (
	"context"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/lease"
	"github.com/miwnode/miwnode/internal/shared/attention"
)

// Cluster is what this package needs from a node. Programs pass a *node.Node, or a type that embeds
// one. Later releases may change its methods, all of which must be safe for concurrent use.
type Cluster interface {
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

	// Holder returns the node's side of its leases: its sessions, and the runs under them.
	Holder() *lease.Holder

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
}
