package transport

import (
	"context"
	"errors"
	"sync"
	"time"
)

// serverCall is a call that is being served. It is also the handler's context, and allocates a
// channel or timer only when the handler waits on it.
type serverCall struct {
	conn     *serverConn
	call     uint64
	method   Method
	body     []byte
	deadline time.Time // zero = none

	mu        sync.Mutex
	err       error         // guarded by mu, like the fields below
	done      chan struct{} // created on demand
	timer     *time.Timer
	after     map[*func()]struct{}
	abandoned bool // the caller no longer wants the response
}

var _ context.Context = (*serverCall)(nil)

// Deadline implements context.Context.
func (c *serverCall) Deadline() (time.Time, bool) { return c.deadline, !c.deadline.IsZero() }

// Value implements context.Context.
func (c *serverCall) Value(any) any { return nil }

// Err implements context.Context.
func (c *serverCall) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err == nil && !c.deadline.IsZero() && !time.Now().Before(c.deadline) {
		c.end(context.DeadlineExceeded)
	}
	return c.err
}

// Done implements context.Context.
func (c *serverCall) Done() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.done == nil {
		c.done = make(chan struct{})
		if c.err != nil {
			close(c.done)
		}
		c.startTimer()
	}
	return c.done
}

// AfterFunc lets package context derive from this one without a goroutine.
func (c *serverCall) AfterFunc(f func()) func() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		go f()
		return func() bool { return false }
	}
	if c.after == nil {
		c.after = map[*func()]struct{}{}
	}
	key := &f
	c.after[key] = struct{}{}
	c.startTimer()
	return func() bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		_, ok := c.after[key]
		delete(c.after, key)
		return ok
	}
}

// startTimer starts the deadline timer. Called with c.mu held.
func (c *serverCall) startTimer() {
	if c.err == nil && c.timer == nil && !c.deadline.IsZero() {
		c.timer = time.AfterFunc(time.Until(c.deadline), func() { c.cancel(context.DeadlineExceeded, false) })
	}
}

// end cancels the context. Called with c.mu held.
func (c *serverCall) end(err error) {
	if c.err != nil {
		return
	}
	c.err = err
	if c.done != nil {
		close(c.done)
	}
	if c.timer != nil {
		c.timer.Stop()
	}
	for f := range c.after {
		go (*f)()
	}
	c.after = nil
}

// cancel cancels the context. If abandoned is set, no response will be sent.
func (c *serverCall) cancel(err error, abandoned bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.end(err)
	c.abandoned = c.abandoned || abandoned
}

// finish cancels the context after the handler has returned, and reports whether the caller
// still wants the response.
func (c *serverCall) finish() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.end(context.Canceled)
	return !c.abandoned
}

// failureOf converts a handler's error to its wire form.
func failureOf(err error) *RPCError {
	if e, ok := errors.AsType[*RPCError](err); ok {
		return e
	}
	if c, ok := errors.AsType[interface {
		error
		RPCCoder
	}](err); ok {
		e := &RPCError{Code: c.RPCCode(), Message: err.Error()}
		if d, ok := errors.AsType[interface {
			error
			RPCDetailer
		}](err); ok {
			e.Detail = d.RPCDetail()
		}
		return e
	}
	return &RPCError{Code: CodeUnknown, Message: err.Error()}
}
