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

// lockSession is the Manager's second session, for locks that the node's own session cannot take.
// It is opened on demand, as a client's session without an instance, so no mark applies to it at
// any state version. It is renewed and ended by the same code as the node's own.
type lockSession struct {
	current *heldSession       // guarded by Manager.mu; it may have ended
	wanted  chan struct{}      // capacity 1; wakes runLockSessions
	wake    syncutil.Broadcast // wakes the goroutine of each lock session
	chosen  time.Duration      // when LockSession last chose current; guarded by Manager.mu
	all     sync.Map           // *heldSession by ID, until the session is gone and its runs have returned
}

// LockSession is like Session, but returns the lock session if the node's own is drained or
// cordoned, or is lost and cannot be replaced until its runs have returned.
func (m *Manager) LockSession(ctx context.Context) (string, error) {
	return m.await(ctx, func(view *fsm.View) *heldSession {
		own, live := view.Instance(m.self.InstanceID)
		marked := live && (own.Draining() || own.Cordoned())
		lost := live && m.current == nil && m.sessions[own.ID] != nil
		if !marked && !lost {
			return m.current
		}
		if s := m.locks.current; s == nil || s.endingClosed {
			syncutil.Notify(m.locks.wanted)
		}
		m.locks.chosen = m.clock.Boot()
		return m.locks.current
	})
}

// runLockSessions opens a lock session whenever one is wanted, until opening is done, and
// maintains it until ctx is done. The next one does not wait for the runs of one that was lost.
func (m *Manager) runLockSessions(ctx, opening context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for opening.Err() == nil {
		select {
		case <-opening.Done():
		case <-m.locks.wanted:
			if s := m.openLockSession(opening); s != nil {
				wg.Go(func() {
					m.maintain(ctx, s)
					m.forgetLockSession(opening, s.id)
				})
				<-s.ending
			}
		}
	}
}

// forgetLockSession forgets a session that is gone once its runs have returned, unless ctx is done first.
func (m *Manager) forgetLockSession(ctx context.Context, id string) {
	m.runs.lockSessions.Delete(id)
	for wake := m.locks.wake.Wait(); m.runs.outstanding(id) > 0; wake = m.locks.wake.Wait() {
		select {
		case <-wake:
		case <-ctx.Done():
			return
		}
	}
	m.locks.all.Delete(id)
}

// idleLockSession reports whether the lock session s, which has no lease or run, has no further use.
// m.mu must be held.
func (m *Manager) idleLockSession(view *fsm.View, s *fsm.Session, now time.Duration) bool {
	for range s.Awaited() {
		return false
	}
	own, live := view.Instance(m.self.InstanceID)
	unmarked := live && !own.Draining() && !own.Cordoned()
	// A caller of LockSession may be about to acquire a lock under s.
	recentlyChosen := now-m.locks.chosen <= m.timing.SessionTTL
	return unmarked && !recentlyChosen
}

// LockDeadline returns the earliest time at which a run under a lock session must stop, or the maximum
// duration if there is no such run. Lost and closed sessions count too, so the time may have passed.
// Call it again when a run begins, and when changed or the channel of Deadline is closed.
func (m *Manager) LockDeadline() (stopAt time.Duration, changed <-chan struct{}) {
	stopAt, changed = math.MaxInt64, m.locks.wake.Wait()
	for _, v := range m.locks.all.Range {
		if s := v.(*heldSession); m.runs.outstanding(s.id) > 0 {
			m.mu.Lock()
			stopAt = min(stopAt, m.policy.stopAt(s.validity.sent))
			m.mu.Unlock()
		}
	}
	return stopAt, changed
}

// openLockSession returns nil if ctx is done first. As in open, all attempts use one ID, and
// validity counts from the first.
func (m *Manager) openLockSession(ctx context.Context) *heldSession {
	op := &fsm.OpenSession{SessionId: newSessionID(), TtlMs: m.timing.SessionTTL.Milliseconds(), ViaNodeId: m.self.NodeID, Name: m.self.InstanceID}
	m.runs.lockSessions.Store(op.SessionId, nil)
	for firstSent := m.clock.Boot(); ; {
		err := m.tryPropose(ctx, op)
		if err == nil {
			return m.opened(op.SessionId, firstSent, true)
		}
		m.log.Debug("opening a session for locks failed; retrying", "error", err)
		if clock.Sleep(ctx, m.clock, openRetry) != nil {
			return nil
		}
	}
}
