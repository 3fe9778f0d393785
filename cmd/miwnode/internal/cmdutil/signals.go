package cmdutil

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"
)

var ErrInterrupted = errors.New("interrupted")

// SignalError is the cause of a context that a signal ended.
type SignalError struct{ Signal syscall.Signal }

func (e *SignalError) Error() string {
	return fmt.Sprintf("stopped by signal %d (%v)", int(e.Signal), e.Signal)
}
func (e *SignalError) Is(target error) bool { return target == ErrInterrupted }

// Interruptible is a context that SIGINT and SIGTERM end, with a *SignalError.
func Interruptible(ctx context.Context) (context.Context, func()) {
	q := NotifySignals(os.Interrupt, syscall.SIGTERM)
	ctx, cancel := q.Interruptible(ctx)
	return ctx, func() {
		cancel()
		q.Stop()
	}
}

// SignalQueue takes signals in place of their default action.
type SignalQueue struct{ C chan os.Signal }

func NotifySignals(which ...os.Signal) *SignalQueue {
	q := &SignalQueue{C: make(chan os.Signal, 8)}
	signal.Notify(q.C, which...)
	return q
}

// NotifyForwardable takes the signals that a command is to get in our place.
func NotifyForwardable() *SignalQueue {
	return NotifySignals(os.Interrupt, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2)
}

func (q *SignalQueue) Stop() { signal.Stop(q.C) }

// Interruptible is a context that the next signal ends.
func (q *SignalQueue) Interruptible(ctx context.Context) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		select {
		case s := <-q.C:
			sig, _ := s.(syscall.Signal)
			cancel(&SignalError{sig})
		case <-ctx.Done():
		}
	}()
	return ctx, func() {
		cancel(nil)
		<-done
	}
}
