package lease

import (
	"context"
	"math"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/clock"
)

// lockSession is the Holder's second session, for locks that the node's own session cannot take.
// It is opened on demand, as a client's session without an instance, so no mark applies to it at
// any state version. It is renewed and ended by the same code as the node's own.
type lockSession struct {
	current *Session           // guarded by Holder.mu; it may have ended
	wanted  chan struct{}      // capacity 1; wakes runLockSessions
	wake    syncutil.Broadcast // wakes the goroutine of each lock session
	chosen  time.Duration      // when LockSession last chose current; guarded by Holder.mu
	all     sync.Map           // *Session by ID, until the session is gone and its runs have returned
}

// LockSession is like Session, but returns the lock session if the node's own is drained or
// cordoned, or is lost and cannot be replaced until its runs have returned.
func (h *Holder) LockSession(ctx context.Context) (*Session, error) {
	return h.await(ctx, func(view *fsm.View) *Session {
		own, live := view.Instance(h.self.InstanceID)
		marked := live && (own.Draining() || own.Cordoned())
		lost := live && h.current == nil && h.sessions[own.ID] != nil
		if !marked && !lost {
			return h.current
		}
		if s := h.lockSession.current; s == nil || s.validity.ending {
			syncutil.Notify(h.lockSession.wanted)
		}
		h.lockSession.chosen = h.clock.Boot()
		return h.lockSession.current
	})
}

// runLockSessions opens a lock session whenever one is wanted, until opening is done, and
// maintains it until ctx is done. The next one does not wait for the runs of one that was lost.
func (h *Holder) runLockSessions(ctx, opening context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for opening.Err() == nil {
		select {
		case <-opening.Done():
		case <-h.lockSession.wanted:
			if s := h.openLockSession(opening); s != nil {
				wg.Go(func() {
					h.maintain(ctx, s)
					h.forgetLockSession(opening, s)
				})
				<-s.ending.Done()
			}
		}
	}
}

// forgetLockSession forgets a session that is gone once its runs have returned, unless ctx is done first.
func (h *Holder) forgetLockSession(ctx context.Context, s *Session) {
	h.Runs.lockSessions.Delete(s.id)
	for wake := h.lockSession.wake.Wait(); h.Runs.outstanding(s) > 0; wake = h.lockSession.wake.Wait() {
		select {
		case <-wake:
		case <-ctx.Done():
			return
		}
	}
	h.lockSession.all.Delete(s.id)
}

// idleLockSession reports whether the lock session s, which has no lease or run, has no further use.
// h.mu must be held.
func (h *Holder) idleLockSession(view *fsm.View, s *fsm.Session, now time.Duration) bool {
	for range s.Awaited() {
		return false
	}
	own, live := view.Instance(h.self.InstanceID)
	unmarked := live && !own.Draining() && !own.Cordoned()
	// A caller of LockSession may be about to acquire a lock under s.
	recentlyChosen := now-h.lockSession.chosen <= h.Timing.SessionTTL
	return unmarked && !recentlyChosen
}

// LockDeadline returns the earliest time at which a run under a lock session must stop, or the maximum
// duration if there is no such run. Lost and closed sessions count too, so the time may have passed.
// Call it again when a run begins, and when changed or the channel of Deadline is closed.
func (h *Holder) LockDeadline() (stopAt time.Duration, changed <-chan struct{}) {
	stopAt, changed = math.MaxInt64, h.lockSession.wake.Wait()
	for _, v := range h.lockSession.all.Range {
		if s := v.(*Session); h.Runs.outstanding(s) > 0 {
			h.mu.Lock()
			stopAt = min(stopAt, h.policy.stopAt(s.validity.sent))
			h.mu.Unlock()
		}
	}
	return stopAt, changed
}

// openLockSession returns nil if ctx is done first. As in open, all attempts use one ID, and
// validity counts from the first.
func (h *Holder) openLockSession(ctx context.Context) *Session {
	op := &fsm.OpenSession{SessionId: newSessionID(), TtlMs: h.Timing.SessionTTL.Milliseconds(), ViaNodeId: h.self.NodeID, Name: h.self.InstanceID}
	h.Runs.lockSessions.Store(op.SessionId, nil)
	for firstSent := h.clock.Boot(); ; {
		err := h.tryPropose(ctx, op)
		if err == nil {
			return h.opened(op.SessionId, firstSent, true)
		}
		h.log.Debug("opening a session for locks failed; retrying", "error", err)
		if clock.Sleep(ctx, h.clock, openRetry) != nil {
			return nil
		}
	}
}
