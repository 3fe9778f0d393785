package lease

import (
	"context"
	"fmt"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/lease/protocol"
)

// ErrSessionLost is the cause of [Session.Ending].
var ErrSessionLost = fmt.Errorf("session lost while waiting: %w", fsm.ErrSessionExpired)

// Session is one session of this node. It is safe for concurrent use, also after it has ended.
//
// With TTL T, margin M and stop budget S, it is ending T - M - S after the last confirmed keep-alive was
// sent, and has ended at T - M. A session that is ending never becomes valid again.
type Session struct {
	holder   *Holder
	id       string
	forLocks bool // see lockSession

	ending     context.Context // canceled when validity.ending becomes true
	markEnding context.CancelCauseFunc
	ended      chan struct{} // closed when validity.over has become true

	// Holder.mu guards these.
	validity  *validity
	endedSent bool          // ended is closed, or is about to be
	refused   bool          // the leader does not know the session
	requested time.Duration // a keep-alive must be sent at or after this instant

	runs int // begun and not returned; guarded by RunRegistry.mu
}

func (h *Holder) newSession(id string, v *validity, forLocks bool) *Session {
	s := &Session{holder: h, id: id, forLocks: forLocks, validity: v, ended: make(chan struct{})}
	s.ending, s.markEnding = context.WithCancelCause(context.Background())
	return s
}

// ID returns the session's ID, which is a secret of this node.
func (s *Session) ID() string { return s.id }

// Ending returns a context that is canceled, with [ErrSessionLost], when the session's work must be canceled.
func (s *Session) Ending() context.Context { return s.ending }

// Ended returns a channel that is closed when the session's work must be stopped by force.
func (s *Session) Ended() <-chan struct{} { return s.ended }

// Lost reports whether the session is ending, or gone from the local replica.
func (s *Session) Lost() bool {
	_, live := s.holder.machine.View().Session(s.id)
	return !live || s.ending.Err() != nil
}

// Remaining returns the time until the session is ending, or 0 if it is not valid. It checks the
// clocks first, so that even the first caller after a host suspend gets 0 until the next
// keep-alive is confirmed.
func (s *Session) Remaining() time.Duration {
	h := s.holder
	now := h.checkClocks()
	h.mu.Lock()
	defer h.mu.Unlock()
	h.advance(s, now)
	return s.validity.remaining(now)
}

// Overdue reports whether the session's work should have been canceled longer ago than ordinary
// scheduling explains.
func (s *Session) Overdue() bool {
	h := s.holder
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.clock.Boot()-h.policy.stopAt(s.validity.sent) > h.running.tolerance
}

// ExclusiveFor returns how much longer a grant of the session is certain to be exclusive, given that it
// was revoked at revision. The session stays alive, so its own deadlines do not say that.
func (s *Session) ExclusiveFor(revision uint64) time.Duration {
	h := s.holder
	now := h.checkClocks()
	h.mu.Lock()
	defer h.mu.Unlock()
	return s.validity.remainingBefore(revision, now)
}

// Confirm requests a keep-alive and waits until one sent after the call is confirmed and the
// local replica covers its response.
func (s *Session) Confirm(ctx context.Context) error {
	h := s.holder
	after := h.checkClocks()
	for first := true; ; first = false {
		h.mu.Lock()
		if s.validity.ending {
			h.mu.Unlock()
			return fsm.Errorf(fsm.CodeSessionExpired, "the session has ended")
		}
		if s.validity.sent >= after && !s.validity.suspended {
			h.mu.Unlock()
			return nil
		}
		if first {
			s.requested = max(s.requested, after)
		}
		changed := h.changed
		h.mu.Unlock()
		if first {
			h.notify()
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return protocol.Canceled(ctx, "the session was not confirmed")
		}
	}
}

// AwaitValid returns nil once the session has enough validity left to start work. If too
// little is left, it confirms a new keep-alive first. It fails with [ErrSessionLost] or the cause of ctx.
func (s *Session) AwaitValid(ctx context.Context) error {
	for s.Remaining() < s.holder.policy.minValidity() {
		err := s.Confirm(ctx)
		switch {
		case err == nil && s.Remaining() > 0:
			return nil
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case fsm.CodeOf(err) == fsm.CodeSessionExpired:
			return ErrSessionLost
		}
		if err := syncutil.Sleep(ctx, max(s.holder.Timing.RenewInterval/4, 10*time.Millisecond)); err != nil {
			return err
		}
	}
	return nil
}

// Begin registers a run under the session's grant of key. Until the run has returned, the node keeps
// the session open and the data directory locked.
//
// Begin waits until no other run in this process uses the key. If the node is releasing the grant as
// unclaimed, it also waits until the replica shows the end of the grant. The caller must therefore check
// the session and the grant afterwards. Once a stopping node is idle, Begin returns fsm.ErrClosing.
func (s *Session) Begin(ctx context.Context, key string, token uint64) (*Run, error) {
	return s.holder.Runs.begin(ctx, s, key, token)
}
