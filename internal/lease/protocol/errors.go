package protocol

import (
	"context"
	"errors"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/transport"
)

// Canceled returns the error for a call that had no effect when ctx ended.
func Canceled(ctx context.Context, what string) error {
	return &ContextError{Err: fsm.Errorf(fsm.CodeNoQuorum, "%s", what), Cause: context.Cause(ctx)}
}

// ContextError is an error caused by the end of the caller's context. It matches both Err and
// Cause.
type ContextError struct {
	Err   error
	Cause error
}

func (e *ContextError) Unwrap() []error { return []error{e.Err, e.Cause} }

func (e *ContextError) Error() string { return e.Err.Error() + ": " + e.Cause.Error() }

// NotLeaderError returns the error of a node that is not the leader or is not serving yet.
func NotLeaderError() error {
	return fsm.Errorf(fsm.CodeNotReady, "this node is not the leader, or has just been elected and is not serving yet")
}

// ErrSlowLeader is the cause when a call to the leader times out.
var ErrSlowLeader = errors.New("the leader did not respond in time")

// NotSent wraps err so that it matches transport.ErrNotSent.
func NotSent(err error) error { return notSentError{err} }

type notSentError struct{ error }

func (e notSentError) Unwrap() error { return e.error }

func (e notSentError) Is(target error) bool { return target == transport.ErrNotSent }
