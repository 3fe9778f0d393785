package coord

import (
	"context"
	"time"
)

// scope is a context that ends, with their causes, when any of several does.
type scope struct {
	context.Context
	cancel context.CancelCauseFunc
	stops  []func() bool
}

// within returns a child of ctx that also ends when any of the others does; end
// must be called.
func within(ctx context.Context, others ...context.Context) *scope {
	s := &scope{}
	s.Context, s.cancel = context.WithCancelCause(ctx)
	for _, other := range others {
		s.also(other)
	}
	return s
}

// also makes the end of other one of s.
func (s *scope) also(other context.Context) {
	s.stops = append(s.stops, context.AfterFunc(other, func() { s.cancel(context.Cause(other)) }))
}

func (s *scope) end() {
	for _, stop := range s.stops {
		stop()
	}
	s.cancel(context.Canceled)
}

// pause waits for d; it returns the cause when ctx ends first.
func pause(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
