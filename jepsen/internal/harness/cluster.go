package harness

import (
	"context"
	"time"
)

// Verb is a primitive action on a cluster. Faults are built from verbs.
type Verb string

const (
	VerbCut      Verb = "cut"       // drop all traffic in one direction
	VerbShape    Verb = "shape"     // delay and drop some traffic in one direction
	VerbPause    Verb = "pause"     // SIGSTOP, or its closest equivalent
	VerbCrash    Verb = "crash"     // kill -9
	VerbAddress  Verb = "address"   // restart at another address
	VerbLeave    Verb = "leave"     // graceful stop
	VerbStepDown Verb = "step-down" // leadership transfer
	VerbRate     Verb = "rate"      // change the rate of a node's clock
	VerbSuspend  Verb = "suspend"   // boot time jumps, the monotonic clock does not
	VerbWall     Verb = "wall"      // the wall clock jumps
)

// Cluster is a cluster under test, in either tier. Methods that act on a node do nothing if
// that node is down.
type Cluster interface {
	// Nodes returns the names of all members, up or down.
	Nodes() []string
	// Leader returns the name of the current leader, or "" if none is known.
	Leader() string
	// Up reports whether the node's process is running.
	Up(node string) bool
	// Can returns nil if this tier supports the verb, or else the reason.
	Can(Verb) error

	Cut(from, to string)
	Mend(from, to string)
	Shape(from, to string, delay, jitter time.Duration, loss float64)
	Pause(node string)
	Resume(node string)
	// Crash kills the node's process. Start starts it again on its data directory, optionally
	// at a new address.
	Crash(node string)
	Start(node string, newAddress bool) error
	// Leave stops the node gracefully and returns when its process has exited.
	Leave(ctx context.Context, node string) error
	StepDown(ctx context.Context) error
	SetRate(node string, rate float64)
	Suspend(node string, d time.Duration)
	StepWall(node string, d time.Duration)
}

// Endpoint is the API of one node for a client with its own session. Errors carry the codes of
// package fsm. A context error means that the outcome is uncertain.
type Endpoint interface {
	// Open opens a session, and registers an instance if instance is set. The session is valid
	// for trusted, counted from when the request was sent.
	Open(ctx context.Context, name string, ttl time.Duration, instance bool) (session string, trusted time.Duration, err error)
	// KeepAlive renews a session and returns the leases listed in the response.
	KeepAlive(ctx context.Context, session string) (trusted time.Duration, leases []Kept, err error)
	Close(ctx context.Context, session string) error
	// Acquire does not wait. If the key is held, heldBy is the holder's token, where the
	// response includes it.
	Acquire(ctx context.Context, key, session, holder string) (token, heldBy uint64, err error)
	Release(ctx context.Context, key string, token uint64, session string) error
	// Read returns the token of the grant that holds key, or 0 if the key is free. It is
	// linearizable.
	Read(ctx context.Context, key string) (token uint64, err error)
	// Join adds the session's instance to the group, for all of its workloads. LeaveGroup
	// removes it.
	Join(ctx context.Context, group, session string) error
	LeaveGroup(ctx context.Context, group, session string) error
}

// Kept is a lease as listed in a keep-alive response.
type Kept struct {
	Key   string
	Token uint64
	Group string // the group that granted it, or ""
	Held  bool   // confirmed; if false, the holder must stop and release it
}
