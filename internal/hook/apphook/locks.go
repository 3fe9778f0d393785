package apphook

import (
	"context"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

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

// WithLocks returns the coord.AcquireOption that makes a request lock use l. Package coord sets it.
var WithLocks func(l Locks) any

// ReplicaSession returns the own session of the node whose lock session is s. For any other
// session it returns s.
func ReplicaSession(v *fsm.View, s *fsm.Session) *fsm.Session {
	if s != nil && s.Client && s.InstanceID == "" {
		if own, ok := v.Instance(s.Name); ok && !own.Client && own.NodeID == s.NodeID {
			return own
		}
	}
	return s
}
