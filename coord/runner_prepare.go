package coord

import (
	"context"
	"log/slog"
	"runtime/debug"
	"sync"
)

// preparer is the Prepare of a Runner: called when the Runner is next in line,
// or else under the new grant; once for each grant.
type preparer struct {
	prepare func(context.Context) error
	log     *hookQueue

	mu     sync.Mutex
	ctx    context.Context // of the Runner's Run
	done   chan struct{}   // of the call under way or over, nil before
	err    error
	failed bool // over, with an error
	work   sync.WaitGroup
}

// begin starts the call if none is under way or done. A call that failed is
// not made again before the key is granted.
func (s *preparer) begin() {
	if s.prepare == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.done != nil {
		return
	}
	s.launch()
}

func (s *preparer) launch() {
	done := make(chan struct{})
	s.done, s.err, s.failed = done, nil, false
	ctx := s.ctx
	s.work.Go(func() {
		defer close(done)
		err := error(ErrGoexit)
		defer func() {
			if v := recover(); v != nil {
				err = &PanicError{Value: v, Stack: debug.Stack()}
			}
			s.mu.Lock()
			defer s.mu.Unlock()
			s.err, s.failed = err, err != nil
			if err != nil && ctx.Err() == nil {
				s.log.emit(slog.LevelWarn, "Prepare failed", nil, slog.Any("error", err))
			}
		}()
		err = s.prepare(ctx)
	})
}

// await returns once the Prepare for the present grant has been made; the next
// await of the same grant finds it made.
func (s *preparer) await(ctx context.Context) error {
	if s.prepare == nil {
		return nil
	}
	return s.outcome(ctx, s.call())
}

// call starts the call unless one is under way or went well; done is closed at its end.
func (s *preparer) call() (done <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.done == nil || s.failed {
		s.launch()
	}
	return s.done
}

// outcome waits for the end of a call.
func (s *preparer) outcome(ctx context.Context, done <-chan struct{}) error {
	select {
	case <-done:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err
}

// reset forgets a Prepare that was made: the grant it was made for is over.
func (s *preparer) reset() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.done == nil {
		return
	}
	select {
	case <-s.done:
		s.done = nil
	default: // still under way: it serves the next grant
	}
}
