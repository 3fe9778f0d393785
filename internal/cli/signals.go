package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"sync"
	"syscall"
)

// ErrInterrupted matches every *SignalError.
var ErrInterrupted = errors.New("interrupted")

// SignalError is the cause of a context that was canceled by a signal.
type SignalError struct{ Signal syscall.Signal }

func (e *SignalError) Error() string {
	return fmt.Sprintf("stopped by signal %d (%v)", int(e.Signal), e.Signal)
}
func (e *SignalError) Is(target error) bool { return target == ErrInterrupted }

// Interruptible returns a context that SIGINT or SIGTERM cancels with a *SignalError, and
// a function that releases it.
func Interruptible(ctx context.Context) (context.Context, func()) {
	q := NotifySignals(os.Interrupt, syscall.SIGTERM)
	ctx, cancel := q.Interruptible(ctx)
	return ctx, func() {
		cancel()
		q.Stop()
	}
}

// SignalQueue receives signals on C, which disables their default action.
type SignalQueue struct{ C chan os.Signal }

// NotifySignals returns a queue that receives the given signals.
func NotifySignals(which ...os.Signal) *SignalQueue {
	q := &SignalQueue{C: make(chan os.Signal, 8)}
	signal.Notify(q.C, which...)
	return q
}

// NotifyForwardable returns a queue of the signals that exec forwards to its command. It leaves
// out those that this process was started to ignore, as by nohup, until NotifyIgnored is called.
func NotifyForwardable() *SignalQueue {
	return NotifySignals(slices.DeleteFunc(slices.Clone(forwardable), signal.Ignored)...)
}

// NotifyIgnored adds the signals that NotifyForwardable left out.
func (q *SignalQueue) NotifyIgnored() { signal.Notify(q.C, forwardable...) }

// Stop restores the default action of the signals.
func (q *SignalQueue) Stop() { signal.Stop(q.C) }

// Interruptible returns a context that the next signal cancels with a *SignalError, and a
// function that releases it. After that, the signal is either the context's cause or still in
// the queue. A caller that continues must check the cause, even if its work has succeeded.
func (q *SignalQueue) Interruptible(ctx context.Context) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	released, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		select {
		case s := <-q.C:
			sig, _ := s.(syscall.Signal)
			cancel(&SignalError{sig})
		case <-released:
		case <-ctx.Done():
		}
	}()
	return ctx, sync.OnceFunc(func() {
		close(released)
		<-done
		cancel(nil)
	})
}
