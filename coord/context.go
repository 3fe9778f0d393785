package coord

import (
	"context"
)

// scope is a context that is cancelled, with the same cause, when any of several contexts is.
type scope struct {
	context.Context
	cancel context.CancelCauseFunc
	stops  []func() bool
}

// within returns a child of ctx that is also cancelled when any of the others is. The caller
// must call end.
func within(ctx context.Context, others ...context.Context) *scope {
	s := &scope{}
	s.Context, s.cancel = context.WithCancelCause(ctx)
	for _, other := range others {
		s.also(other)
	}
	return s
}

// also cancels s when other is cancelled.
func (s *scope) also(other context.Context) {
	s.stops = append(s.stops, context.AfterFunc(other, func() { s.cancel(context.Cause(other)) }))
}

func (s *scope) end() {
	for _, stop := range s.stops {
		stop()
	}
	s.cancel(context.Canceled)
}
