package coord

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/base/usercode"
)

// preparer calls a Runner's Prepare function once per grant: when the Runner reaches the head
// of the queue or, failing that, under the new grant.
type preparer struct {
	prepare func(context.Context) error
	log     *hookQueue
	limit   time.Duration // how long to wait for a call; 0 means no limit

	mu     sync.Mutex
	ctx    context.Context // lasts as long as Runner.Run
	done   chan struct{}   // closed when the latest call returns; nil before the first
	err    error
	failed bool               // the latest call returned an error
	caller usercode.Goroutine // of the latest call
	work   sync.WaitGroup
}

// begin starts a call unless one has been started. A failed call is not repeated until the key
// is granted.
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
		s.mu.Lock()
		s.caller = usercode.Current()
		s.mu.Unlock()
		usercode.Run(func() error { return s.prepare(ctx) }, func(err error) {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.err, s.failed = err, err != nil
			if err != nil && ctx.Err() == nil {
				s.log.emit(slog.LevelWarn, "Prepare failed", nil, failureAttrs(err)...)
			}
		})
	})
}

// await returns the result of Prepare for the current grant, calling it if necessary. After a
// success, further calls under the same grant return immediately.
func (s *preparer) await(ctx context.Context) error {
	if s.prepare == nil {
		return nil
	}
	return s.outcome(ctx, s.call())
}

// call starts a call unless one is in progress or has succeeded. done is closed when the call
// returns.
func (s *preparer) call() (done <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.done == nil || s.failed {
		s.launch()
	}
	return s.done
}

// outcome waits for a call to return.
func (s *preparer) outcome(ctx context.Context, done <-chan struct{}) error {
	var overdue <-chan time.Time
	if s.limit > 0 {
		overdue = time.After(s.limit)
	}
	select {
	case <-done:
	case <-overdue:
		return s.reportOverdue()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err
}

// reportOverdue logs and returns the failure of a call that ignores its timeout.
func (s *preparer) reportOverdue() error {
	s.mu.Lock()
	caller := s.caller
	s.mu.Unlock()
	stack := caller.Stack()
	s.log.emit(slog.LevelError, "Prepare has not returned after its timeout", nil, slog.String("stack", stack))
	return fmt.Errorf("not returned within %v, at %s", s.limit, usercode.Summary(stack))
}

// reset forgets a completed call after its grant has ended.
func (s *preparer) reset() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.done == nil {
		return
	}
	select {
	case <-s.done:
		s.done = nil
	default: // still in progress: it counts for the next grant
	}
}
