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
func (m *Manager) open(ctx context.Context) (*heldSession, error) {
	if err := m.awaitCluster(ctx); err != nil {
		return nil, err
	}
	id, firstSent := newSessionID(), time.Duration(0)
	for try := 0; ; try++ {
		marks := m.marks.commands(m.self.InstanceID)
		op := &fsm.OpenSession{
			SessionId:     id,
			TtlMs:         m.timing.SessionTTL.Milliseconds(),
			NodeId:        m.self.NodeID,
			Boot:          m.self.Boot,
			Nonce:         m.self.Nonce,
			InstanceId:    m.self.InstanceID,
			Zone:          m.self.Zone,
			Labels:        fsm.LabelsOf(m.self.Labels),
			RestartProved: m.restartProved != nil && m.restartProved(ctx),
			Marks:         marks,
		}
		// The key must not end the upgrade delay, and a program can set the label to anything.
		if op.PanickedKey = m.panickedKey; fsm.Check(op, m.machine.View().Cluster().Version) != nil {
			op.PanickedKey = ""
		}
		if op.RestartProved {
			if err := failpoint.Hit(m.hooks, failpoint.RestartProof); err != nil {
				return nil, err
			}
		}
		if firstSent == 0 {
			firstSent = m.clock.Boot()
		}
		err := m.tryPropose(ctx, op) // bounded, so that a later attempt can carry a restart proof
		if err == nil {
			m.panickedKey = ""
			if _, ok := m.machine.View().Session(id); ok {
				if err := failpoint.Hit(m.hooks, failpoint.SessionOpened); err != nil {
					return nil, err
				}
				return m.opened(id, firstSent, false), nil
			}
			// The session opened, but ended before this replica had it.
			m.marks.update(m.machine.View(), m.self.InstanceID)
			id, firstSent = newSessionID(), 0
			continue
		}
		if len(marks) > 0 && fsm.CodeOf(err) == fsm.CodeUncertain {
			m.refreshMarks(ctx)
		}
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		wait := openRetry
		switch fsm.CodeOf(err) {
		case fsm.CodeNoQuorum, fsm.CodeUncertain, fsm.CodeAlreadyExists, fsm.CodeOverloaded:
			m.log.Debug("opening a session failed; retrying", "try", try, "error", err)
		default: // a cluster limit, or a newer boot of this node
			wait = refusedRetry
			m.log.Warn("the cluster refused to open a session; retrying", "try", try, "error", err)
		}
		if err := clock.Sleep(ctx, m.clock, wait); err != nil {
			return nil, err
		}
	}
}

// tryPropose proposes op and waits at most one TTL. It returns a refusal as an error.
func (m *Manager) tryPropose(ctx context.Context, op fsm.Op) error {
	ctx, cancel := context.WithTimeout(ctx, m.timing.SessionTTL)
	defer cancel()
	res, err := m.propose(ctx, op)
	if err != nil {
		return err
	}
	return fsm.ResultErr(res)
}

// awaitCluster waits until the local replica belongs to a cluster at a state version that this
// node serves. No session can be opened before that, so no work sees an older version.
func (m *Manager) awaitCluster(ctx context.Context) error {
	woken, unwatch := m.machine.Watch(fsm.AllTopic)
	defer unwatch()
	for m.machine.View().Cluster().Version < max(1, m.oldestVersion) {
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
func (m *Manager) opened(id string, firstSent time.Duration, forLocks bool) *heldSession {
	s := &heldSession{id: id, forLocks: forLocks, validity: newValidity(m.policy, firstSent), ending: make(chan struct{}), over: make(chan struct{})}
	now := m.clock.Boot()
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.policy.stopAt(firstSent)-now < m.timing.RenewInterval {
		// The session was never in use, so it need not end. Treat it as after a suspend:
		// invalid until the next confirmed keep-alive.
		s.validity = newValidity(m.policy, now)
		s.validity.markResumed(now)
		s.requested = now
	}
	m.sessions[id] = s
	m.broadcast()
	if forLocks {
		m.locks.current, m.locks.chosen = s, now
		m.locks.all.Store(id, s)
		return s
	}
	m.current = s
	m.log.Info("session opened", "instance", m.self.InstanceID, "ttl", m.timing.SessionTTL)
	return s
}
