package lease

import (
	"context"
	"errors"
	"math"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/clock"
	"github.com/miwnode/miwnode/internal/lease/protocol"
)

// closeTimeout limits one attempt to close a session.
const closeTimeout = 2 * time.Second

// keepAliveResult is the outcome of one keep-alive.
type keepAliveResult struct {
	confirmation
	err error
}

// maintain renews the session until it is gone from the replicated state. After validity has
// ended it keeps renewing while runs are outstanding, so that nothing starts elsewhere while
// they stop. It closes the session when the last run has returned.
func (h *Holder) maintain(ctx context.Context, s *Session) {
	defer h.finish(s)
	var wg sync.WaitGroup
	defer wg.Wait()
	hctx, cancel := context.WithCancel(ctx)
	defer cancel()

	topic, wake := fsm.InstanceTopic(h.self.InstanceID), (<-chan struct{})(h.wake)
	if s.forLocks {
		topic = fsm.SessionTopic(s.id)
	}
	woken, unwatch := h.machine.Watch(topic)
	defer unwatch()
	ticks, stopTicks := h.clock.Ticks(clock.SuspendTickFor(h.Timing.Margin))
	defer stopTicks()
	timer := h.clock.NewTimer()
	defer timer.Stop()

	var (
		sent     = make(chan keepAliveResult, maxSlowRequests)
		closing  = make(chan error, 1)
		leading  = h.lead.Changed()
		covering = make(chan struct{}, 1)
		busy     maintainState
	)
	for {
		now := h.checkClocks()
		view := h.machine.View()
		if s.forLocks {
			wake = h.lockSession.wake.Wait()
		} else {
			h.marks.update(view, h.self.InstanceID)
		}
		record, ok := view.Session(s.id)
		if !ok {
			h.end(s)
			return
		}
		// A run lasts until its release has a result. Ending the session sooner would make that uncertain.
		unused := s.forLocks && record.LeaseCount() == 0 && h.Runs.outstanding(s) == 0
		h.mu.Lock()
		if unused && h.idleLockSession(view, record, now) {
			s.validity.stop(now)
		}
		before := s.validity.sent
		s.validity.cover(view.Revision())
		if s.validity.sent != before {
			h.broadcast()
		}
		h.advance(s, now)
		ending := s.validity.ending
		wants, waits := s.validity.neededRevision()
		requested := s.requested
		wakeAt := now + h.Timing.RenewInterval
		if at, ok := s.validity.nextTransition(); ok {
			wakeAt = min(wakeAt, at)
		}
		refused := s.refused
		h.mu.Unlock()

		if waits && !busy.covering {
			busy.covering = true
			wg.Go(func() {
				_ = h.machine.Wait(hctx, wants)
				covering <- struct{}{}
			})
		}
		if !refused && now >= busy.due(requested, h.renewInterval()) {
			busy.sending, busy.last = busy.sending+1, now
			wg.Go(func() {
				c, err := h.keepAlives.renew(hctx, s.id, false)
				sent <- keepAliveResult{c, err}
			})
		}
		mayTryClose := !busy.closing && now >= busy.closeAfter
		if mayTryClose && h.readyToClose(s, ending) {
			busy.closing = true
			wg.Go(func() { closing <- h.closeOne(hctx, s.id) })
		}
		if !refused {
			wakeAt = min(wakeAt, busy.due(requested, h.renewInterval()))
		}
		timer.SetAt(wakeAt)

		select {
		case <-timer.C():
		case <-ticks:
		case <-woken:
		case <-wake:
		case <-leading:
			leading = h.lead.Changed()
			busy.retry = 0
			if busy.tries > 0 {
				busy.next = 0
			}
		case got := <-sent:
			h.handleKeepAliveResult(s, got, &busy)
		case <-covering:
			busy.covering = false
		case <-closing:
			busy.closing = false
			busy.closeAfter = h.clock.Boot() + openRetry
		case <-ctx.Done():
			return
		}
	}
}

// readyToClose reports whether the session is ending or the node is leaving, and no run is
// outstanding. Closing a session frees its leases, so it must wait for the last run to return.
func (h *Holder) readyToClose(s *Session, ending bool) bool {
	return (ending || h.leaving.Err() != nil) && h.Runs.outstanding(s) == 0
}

// maintainState tracks the background operations and retry times of maintain.
type maintainState struct {
	sending    int           // keep-alives in flight
	last       time.Duration // when the newest keep-alive was started
	next       time.Duration // when the next is due; 0 means now
	retry      time.Duration // earliest time for a requested keep-alive
	tries      int           // consecutive failures
	covering   bool
	closing    bool
	closeAfter time.Duration
}

// due returns when to send the next keep-alive. A slow one does not hold it up, or validity would
// have to last for two whole round trips.
func (b *maintainState) due(requested, interval time.Duration) time.Duration {
	switch {
	case b.sending >= maxSlowRequests:
		return math.MaxInt64
	case b.sending > 0:
		return b.last + interval
	case requested > b.last:
		return min(b.next, b.retry)
	}
	return min(b.next, b.last+interval)
}

// renewInterval returns the time between two keep-alives. It is shorter in a slow cluster, which
// leaves more of the TTL for an election.
func (h *Holder) renewInterval() time.Duration {
	if h.latency.Slow() {
		return h.Timing.RenewInterval / 3
	}
	return h.Timing.RenewInterval
}

// handleKeepAliveResult extends the session's validity or schedules a retry.
func (h *Holder) handleKeepAliveResult(s *Session, got keepAliveResult, b *maintainState) {
	b.sending--
	now := h.clock.Boot()
	if got.err != nil {
		b.tries++
		b.next = now + protocol.Backoff(b.tries)
		if errors.Is(got.err, protocol.ErrNewLeader) {
			b.next = now
		}
		b.retry = b.next
		if errors.Is(got.err, fsm.ErrSessionExpired) {
			// The verified leader has no such session, so it will soon be gone from this
			// replica too. No other session is opened until then.
			h.end(s)
			return
		}
		if b.tries > 1 {
			h.log.Debug("keep-alive failed; retrying", "tries", b.tries, "error", got.err)
		}
		return
	}
	b.tries, b.retry = 0, 0
	h.observe.RecordRenewal(now - got.sent)
	b.next = got.sent + h.Timing.RenewInterval
	applied := h.machine.View().Revision()
	h.mu.Lock()
	defer h.mu.Unlock()
	s.validity.confirm(ack{sent: got.sent, changed: got.changed}, applied)
	h.advance(s, now)
	h.broadcast()
}

// closeOne proposes to close the session.
func (h *Holder) closeOne(ctx context.Context, id string) error {
	ctx, cancel := context.WithTimeout(ctx, h.latency.Stretch(closeTimeout))
	defer cancel()
	_, err := h.propose(ctx, &fsm.CloseSession{SessionId: id, Reason: fsm.CloseClosed})
	return err
}
