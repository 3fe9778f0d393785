package readindex

import (
	"context"
	"sync"
)

// flightGroup shares one call of fn among all callers that are waiting when it begins. Unlike
// with singleflight, a caller that arrives during a call waits for the next one: a call that
// began before the caller arrived proves nothing to it.
type flightGroup[T any] struct {
	fn func() (T, error)

	mu      sync.Mutex
	next    *flight[T] // the call that new callers join; nil if none is waiting
	running bool
	stopped error // set by stop
	wg      sync.WaitGroup
}

// flight is one call of fn and its result.
type flight[T any] struct {
	done chan struct{}
	val  T
	err  error
}

func newFlightGroup[T any](fn func() (T, error)) *flightGroup[T] { return &flightGroup[T]{fn: fn} }

// do returns the result of a call of fn that begins after do was called.
func (f *flightGroup[T]) do(ctx context.Context) (T, error) {
	f.mu.Lock()
	if f.stopped != nil {
		f.mu.Unlock()
		var zero T
		return zero, f.stopped
	}
	if f.next == nil {
		f.next = &flight[T]{done: make(chan struct{})}
	}
	mine := f.next
	if !f.running {
		f.running = true
		f.wg.Go(f.run)
	}
	f.mu.Unlock()
	select {
	case <-mine.done:
		return mine.val, mine.err
	case <-ctx.Done():
		var zero T
		return zero, context.Cause(ctx)
	}
}

func (f *flightGroup[T]) run() {
	for {
		f.mu.Lock()
		now := f.next
		f.next = nil
		if now == nil {
			f.running = false
			f.mu.Unlock()
			return
		}
		err := f.stopped
		f.mu.Unlock()
		if err != nil {
			now.err = err
		} else {
			now.val, now.err = f.fn()
		}
		close(now.done)
	}
}

// stop fails all waiting and future callers with err, and waits for the call in progress.
func (f *flightGroup[T]) stop(err error) {
	f.mu.Lock()
	f.stopped = err
	f.mu.Unlock()
	f.wg.Wait()
}
