// Package lifecycle owns a node's progress from start to shutdown, and decides its readiness.
// DESIGN.md lists the transitions.
package lifecycle

import (
	"context"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// Phase is how far one start of a node has come. It only increases.
type Phase int

// The phases, in order.
const (
	New      Phase = iota
	Starting       // Run has been called
	Running        // all components have started
	Leaving        // the node is shutting down, or has failed
	Stopped        // its work has returned
)

// Standing is a node's relation to its cluster. It follows from the data directory, and so
// survives a restart.
type Standing int

// The standings.
const (
	Searching Standing = iota // it has no cluster
	Committed                 // it has no cluster, and is bound to a bootstrap attempt
	Member
	Promised // it is a member, and is bound to an attempt at a recovery
	Lost     // its cluster has lost to a rival
)

// RunsRaft reports whether raft may run on a node with this standing.
func (s Standing) RunsRaft() bool { return s <= Member }

// ErrStopped is the error of a node that has reached Stopped without a failure.
var ErrStopped = fsm.Errorf(fsm.CodeClosing, "the node has stopped")

// State is the lifecycle of one start of a node. It is safe for concurrent use.
type State struct {
	reached  [Stopped + 1]context.Context // done from each phase on
	reach    [Stopped + 1]context.CancelFunc
	failed   chan struct{}
	caughtUp chan struct{}
	onceDone chan struct{} // one slot

	mu      sync.Mutex
	phase   Phase
	failure error
	served  bool

	unready     error     // see SetMemberErr
	readyUntil  time.Time // when unready was last nil
	settlingFor string
	held        error // why the application is not ready
	onceKeys    []string
	announced   chan struct{}
}

// NewState returns a State in phase New.
func NewState() *State {
	s := &State{
		failed: make(chan struct{}), caughtUp: make(chan struct{}), onceDone: make(chan struct{}, 1), announced: make(chan struct{}),
		unready: fsm.Errorf(fsm.CodeNotReady, "the node has not been started"),
	}
	for p := range s.reached {
		s.reached[p], s.reach[p] = context.WithCancel(context.Background())
	}
	s.reach[New]()
	return s
}

// Advance moves to phase p through those before it. It returns false if p was already reached.
func (s *State) Advance(p Phase) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.phase >= p {
		return false
	}
	if p == Stopped {
		s.setUnready(ErrStopped)
	}
	for s.phase < p {
		s.phase++
		s.reach[s.phase]()
	}
	return true
}

// Reached returns a channel that is closed from phase p on.
func (s *State) Reached(p Phase) <-chan struct{} { return s.reached[p].Done() }

// Until returns a context that is done from phase p on.
func (s *State) Until(p Phase) context.Context { return s.reached[p] }

// Fail records the error that stops the node. Only the first one is kept.
func (s *State) Fail(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.failure == nil {
		s.failure = err
		close(s.failed)
	}
}

// Failed returns a channel that Fail closes.
func (s *State) Failed() <-chan struct{} { return s.failed }

// Failure returns the error of Fail, or nil.
func (s *State) Failure() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.failure
}

// Err returns nil unless the node has failed or stopped.
func (s *State) Err() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.failure == nil && s.phase == Stopped {
		return ErrStopped
	}
	return s.failure
}

// MarkServed records that a leader has served this start of the node.
func (s *State) MarkServed() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.served = true
}

// Served reports whether MarkServed has been called.
func (s *State) Served() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.served
}
