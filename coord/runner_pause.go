package coord

import (
	"context"
	"log/slog"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// notePause logs the start and the end of a pause. m is the current pause, or nil.
func (r *Runner) notePause(m *fsm.Mark) {
	switch {
	case m != nil && !r.paused:
		r.events.emit(slog.LevelInfo, "singleton is paused; it runs again after miwnode resume", nil, slog.String("by", m.By), slog.String("reason", m.Reason))
	case m == nil && r.paused:
		r.events.emit(slog.LevelInfo, "singleton resumed", nil)
	}
	r.paused = m != nil
}

// backOff is like wait, but returns true as soon as the singleton is paused. The Runner can then
// queue, so that a resume starts it at once.
func (r *Runner) backOff(ctx context.Context, d time.Duration) (paused bool) {
	until := within(ctx, r.c.Holder().Halted())
	defer until.end()
	wake, unwatch := r.c.Watch(fsm.LeaseTopic(r.key))
	defer unwatch()
	for over := time.After(d); r.once || r.c.View().SingletonPause(r.key) == nil; {
		select {
		case <-wake:
		case <-over:
			return false
		case <-until.Done():
			return false
		}
	}
	return true
}
