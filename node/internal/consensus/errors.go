package consensus

import (
	"context"
	"errors"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/transport"
)

// Canceled is the error of a call that changed nothing and whose ctx ended.
func Canceled(ctx context.Context, what string) error {
	return &ContextError{Err: fsm.Errorf(fsm.CodeNoQuorum, "%s", what), Cause: context.Cause(ctx)}
}

// ContextError is a refusal whose reason is the end of the caller's context; it
// matches both.
type ContextError struct {
	Err   error
	Cause error
}

func (e *ContextError) Unwrap() []error { return []error{e.Err, e.Cause} }

func (e *ContextError) Error() string { return e.Err.Error() + ": " + e.Cause.Error() }

// NotLeaderError is the refusal of a node that does not lead, or not yet.
func NotLeaderError() error {
	return fsm.Errorf(fsm.CodeNotReady, "this node is not the leader, or has not applied its barrier yet")
}

var ErrSlowLeader = errors.New("the leader did not respond in time")

// NotSent marks an error of our own as transport.ErrNotSent.
func NotSent(err error) error { return notSentError{err} }

type notSentError struct{ error }

func (e notSentError) Unwrap() error { return e.error }

func (e notSentError) Is(target error) bool { return target == transport.ErrNotSent }
