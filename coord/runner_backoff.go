package coord

import (
	"context"
	"iter"
	"log/slog"
	"math/rand/v2"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// resumeBackoff delays a starting Runner whose key has stalled repeatedly. A stall may exit the
// process, and its count of failures is lost with it.
func (r *Runner) resumeBackoff(ctx context.Context) {
	if r.cfg.StallTimeout == 0 || r.c.Holder().HaltCause() != nil {
		return
	}
	r.set(func(s *Status) { s.State = StateWaiting })
	until := within(ctx, r.c.Holder().Halted())
	defer until.end()
	if _, err := r.c.Holder().Session(until); err != nil { // before that, the replica may be out of date
		return
	}
	events := r.c.View().RetainedEvents(fsm.EventID{})
	stalls, last, now := consecutiveStalls(events, r.key, r.cfg.Backoff.Max)
	if stalls < 2 {
		return
	}
	// Both times are the leader's. In a new process, the session has just added an event.
	delay := r.cfg.Backoff.Delay(stalls, rand.Float64()) - max(0, time.Duration(now-last.At))
	if delay <= 0 {
		return
	}
	r.set(func(s *Status) { s.State, s.LastError = StateBackingOff, last.Note.Reason })
	r.events.emit(slog.LevelWarn, "earlier runs stalled; queueing after backoff", nil, slog.Int("stalls", stalls), slog.Duration("delay", delay))
	r.backOff(ctx, delay)
}

// consecutiveStalls counts the latest stalls of key, and returns the event of the last. A release
// without a stall resets the count, as does a grant that worked for resetAfter. now is the time of
// the newest event.
func consecutiveStalls(events iter.Seq[*fsm.Event], key string, resetAfter time.Duration) (n int, last *fsm.Event, now int64) {
	var grantedAt int64
	for e := range events {
		now = e.At
		if e.Key != key {
			continue
		}
		held := time.Duration(e.At - grantedAt)
		switch e.Type {
		case fsm.EventLeaseGranted:
			grantedAt = e.At
		case fsm.EventWorkloadFailed:
			if timeout, _ := fsm.StallOf(e.Note.Reason); timeout > 0 {
				if held-timeout >= resetAfter {
					n = 0
				}
				n, last = n+1, e
			}
		case fsm.EventLeaseEnded:
			released := e.EndReason == fsm.EndReleased || e.EndReason == fsm.EndMoved
			if n > 0 && e.Token != last.Token && (released || held >= resetAfter) {
				n = 0
			}
		}
	}
	return n, last, now
}
