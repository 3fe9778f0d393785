package lease

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/clock"
	"github.com/miwnode/miwnode/internal/failpoint"
)

const (
	// openRetry is the delay between attempts to open a session.
	openRetry = 200 * time.Millisecond
	// refusedRetry is the delay after a refusal that a quick retry will not fix.
	refusedRetry = 2 * time.Second
)

// open opens a session with a new random ID and returns once the local replica has it. All
// attempts use the same ID, so a lost response leaves no second session behind. Validity
// counts from the first attempt, because applying that one may have set the leader's deadline.
func (h *Holder) open(ctx context.Context) (*Session, error) {
	if err := h.awaitCluster(ctx); err != nil {
		return nil, err
	}
	id, firstSent := newSessionID(), time.Duration(0)
	for try := 0; ; try++ {
		marks := h.marks.commands(h.self.InstanceID)
		op := &fsm.OpenSession{
			SessionId:     id,
			TtlMs:         h.Timing.SessionTTL.Milliseconds(),
			NodeId:        h.self.NodeID,
			Boot:          h.self.Boot,
			Nonce:         h.self.Nonce,
			InstanceId:    h.self.InstanceID,
			Zone:          h.self.Zone,
			Labels:        fsm.LabelsOf(h.self.Labels),
			RestartProved: h.restartProved != nil && h.restartProved(ctx),
			Marks:         marks,
		}
		// The key must not end the upgrade delay, and a program can set the label to anything.
		if op.PanickedKey = h.panickedKey; fsm.Check(op, h.machine.View().Cluster().Version) != nil {
			op.PanickedKey = ""
		}
		if op.RestartProved {
			if err := failpoint.Hit(h.hooks, failpoint.RestartProof); err != nil {
				return nil, err
			}
		}
		if firstSent == 0 {
			firstSent = h.clock.Boot()
		}
		err := h.tryPropose(ctx, op) // bounded, so that a later attempt can carry a restart proof
		if err == nil {
			h.panickedKey = ""
			if _, ok := h.machine.View().Session(id); ok {
				if err := failpoint.Hit(h.hooks, failpoint.SessionOpened); err != nil {
					return nil, err
				}
				return h.opened(id, firstSent, false), nil
			}
			// The session opened, but ended before this replica had it.
			h.marks.update(h.machine.View(), h.self.InstanceID)
			id, firstSent = newSessionID(), 0
			continue
		}
		if len(marks) > 0 && fsm.CodeOf(err) == fsm.CodeUncertain {
			h.refreshMarks(ctx)
		}
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		wait := openRetry
		switch fsm.CodeOf(err) {
		case fsm.CodeNoQuorum, fsm.CodeUncertain, fsm.CodeAlreadyExists, fsm.CodeOverloaded:
			h.log.Debug("opening a session failed; retrying", "try", try, "error", err)
		default: // a cluster limit, or a newer boot of this node
			wait = refusedRetry
			h.log.Warn("the cluster refused to open a session; retrying", "try", try, "error", err)
		}
		if err := clock.Sleep(ctx, h.clock, wait); err != nil {
			return nil, err
		}
	}
}

// tryPropose proposes op and waits at most one TTL. It returns a refusal as an error.
func (h *Holder) tryPropose(ctx context.Context, op fsm.Op) error {
	ctx, cancel := context.WithTimeout(ctx, h.Timing.SessionTTL)
	defer cancel()
	res, err := h.propose(ctx, op)
	if err != nil {
		return err
	}
	return fsm.ResultErr(res)
}

// awaitCluster waits until the local replica belongs to a cluster at a state version that this
// node serves. No session can be opened before that, so no work sees an older version.
func (h *Holder) awaitCluster(ctx context.Context) error {
	woken, unwatch := h.machine.Watch(fsm.AllTopic)
	defer unwatch()
	for h.machine.View().Cluster().Version < max(1, h.oldestVersion) {
		select {
		case <-woken:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

func newSessionID() string {
	var b [16]byte
	rand.Read(b[:])
	return hex.EncodeToString(b[:])
}

// opened makes the session the current one. If opening took so long that little validity
// remains, the session is not handed out until a keep-alive is confirmed.
func (h *Holder) opened(id string, firstSent time.Duration, forLocks bool) *Session {
	s := h.newSession(id, newValidity(h.policy, firstSent), forLocks)
	now := h.clock.Boot()
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.policy.stopAt(firstSent)-now < h.Timing.RenewInterval {
		// The session was never in use, so it need not end. Treat it as after a suspend:
		// invalid until the next confirmed keep-alive.
		s.validity = newValidity(h.policy, now)
		s.validity.markResumed(now)
		s.requested = now
	}
	h.sessions[id] = s
	h.broadcast()
	if forLocks {
		h.lockSession.current, h.lockSession.chosen = s, now
		h.lockSession.all.Store(id, s)
		return s
	}
	h.current = s
	h.log.Info("session opened", "instance", h.self.InstanceID, "ttl", h.Timing.SessionTTL)
	return s
}
