// Package work describes one call of the application's work under a lease: its options, and the
// result that coord.Call derives from the way in which it ended.
//
// Singletons, onces, schedules and workers all get a [Result], and differ only in what they do next.
// coord/DESIGN.md has those policies in one table.
package work

import (
	"context"
	"fmt"
	"time"
)

// Call has the options of one call. The zero value only calls the function.
type Call struct {
	// Timeout cancels the function's context and fails the call. Zero means none.
	Timeout time.Duration
	// Overdue, if set, is called on the caller's goroutine if the function has not returned shortly
	// after its Timeout. The process may exit before it does, so this is the time to record the result.
	Overdue func(Result)
	// StallTimeout is the longest time between two heartbeats. A stall cancels all work under the
	// lease, and not only this call. Zero means none.
	StallTimeout time.Duration
	// ExitWhenStuck exits the process if the function outlasts its kill timeout, whatever the stuck
	// policy of the lease.
	ExitWhenStuck bool
	// Reload, when it is closed, drains this call while the lease stays held. The function's context
	// is canceled after the drain timeout.
	Reload <-chan struct{}
	// ReloadReason is what the function is told about a Reload. The default is that of a worker.
	ReloadReason string
	// OwnContext makes Lease.Context return the function's context, so that a Reload cancels it too.
	OwnContext bool
	// Final is set if the function may run a command. A termination signal to all processes of the
	// node then interrupts the call, because a command that gets one may well exit with 0.
	//
	// It reports whether the caller could not undo a result. Before it returns such a result, the
	// call waits up to SignalSpread for a signal that the command may have got first.
	Final func(Result) bool
}

// SignalSpread is how long a service manager may take to signal all processes of a node.
const SignalSpread = 200 * time.Millisecond

// TimeoutError returns the cause with which Timeout cancels the call.
func (c Call) TimeoutError() error {
	return fmt.Errorf("timed out after %v: %w", c.Timeout, context.DeadlineExceeded)
}

// Code is what runs under a lease. It decides what can be done about work that does not stop.
type Code uint8

// The kinds of code. Each can do less harm to the process than the one before.
const (
	// GoCode can be stopped only by exiting the process.
	GoCode Code = iota
	// External is a command or a module, which its runtime ends by force. A stall records no stack, and
	// does not exit the process by default.
	External
	// OnlyExternal is External without any Go code of the application around it. Outliving the lease
	// does not exit the process by default either.
	OnlyExternal
)
