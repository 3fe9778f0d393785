package session

import (
	"context"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/clock"
)

// lockSession is the Manager's second session, for locks that the node's own session cannot take.
// It is opened on demand, as a client's session without an instance, so no mark applies to it at
// any state version. It is renewed and ended by the same code as the node's own.
type lockSession struct {
	current *heldSession  // guarded by Manager.mu; it may have ended
	wanted  chan struct{} // capacity 1; wakes runLockSessions
	wake    chan struct{} // capacity 1; wakes its maintain
}

// LockSession is like Session, but returns the lock session if the node's own is drained or
// cordoned, or is lost and cannot be replaced until its runs have returned.
func (m *Manager) LockSession(ctx context.Context) (string, error) {
	return m.await(ctx, func(view *fsm.View) *heldSession {
		own, live := view.Instance(m.self.InstanceID)
		if !live || !own.Draining() && !own.Cordoned() && (m.current != nil || m.sessions[own.ID] == nil) {
			return m.current
		}
		if s := m.locks.current; s == nil || s.endingClosed {
			syncutil.Notify(m.locks.wanted)
		}
		return m.locks.current
	})
}

// runLockSessions opens a lock session whenever one is wanted, until opening is done, and
// maintains it until ctx is done.
func (m *Manager) runLockSessions(ctx, opening context.Context) {
	for opening.Err() == nil {
		select {
		case <-opening.Done():
		case <-m.locks.wanted:
			if s := m.openLockSession(opening); s != nil {
				m.maintain(ctx, s)
			}
		}
	}
}

// openLockSession returns nil if ctx is done first. As in open, all attempts use one ID, and
// validity counts from the first.
func (m *Manager) openLockSession(ctx context.Context) *heldSession {
	op := &fsm.OpenSession{SessionId: newSessionID(), TtlMs: m.timing.SessionTTL.Milliseconds(), ViaNodeId: m.self.NodeID, Name: m.self.InstanceID}
	m.runs.lockSession.Store(op.SessionId)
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
