// Package cancelcause makes the cause of a context match the context's error.
//
// Libraries such as net/http return context.Cause instead of the context's error, and their callers
// test the result for context.Canceled. Every context that an application gets needs such a cause.
package cancelcause

import (
	"context"
	"errors"
)

// cause is an error that also matches kind.
type cause struct {
	error
	kind error
}

func (c *cause) Is(target error) bool { return target == c.kind }

func (c *cause) Unwrap() error { return c.error }

// New returns an error with the given text that matches context.Canceled.
func New(text string) error { return Canceled(errors.New(text)) }

// Canceled returns an error with the text of err that matches both err and context.Canceled. That is
// err itself if it is nil or matches already.
func Canceled(err error) error {
	if err == nil || errors.Is(err, context.Canceled) {
		return err
	}
	return &cause{err, context.Canceled}
}

// DeadlineExceeded returns an error with the text of err that matches both err and context.DeadlineExceeded.
func DeadlineExceeded(err error) error { return &cause{err, context.DeadlineExceeded} }
