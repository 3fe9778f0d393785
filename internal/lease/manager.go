package lease

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/clock"
	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/lease/latency"
	"github.com/miwnode/miwnode/internal/lease/propose"
	"github.com/miwnode/miwnode/internal/lease/protocol"
)

// Manager maintains this node's session. It opens the session, renews it, signals its work
// when validity ends, and opens the next one once the previous one is gone from the replicated
// state.
type Manager struct {
	self          protocol.Self
	timing        protocol.Timing
	latency       *latency.Meter
	lead          protocol.Leadership
	machine       *fsm.Machine
	clock         clock.Clock
	log           *slog.Logger
	propose       propose.Func
	keepAlives    *KeepAlives
	runs          *RunRegistry
	restartProved func(ctx context.Context) bool // see protocol.Config.RestartProved
	panickedKey   string                         // see protocol.Config.PanickedKey; only open uses it, and clears it
	policy        validityPolicy
	hooks         *failpoint.Hooks
	oldestVersion uint32
	suspend       *clock.SuspendDetector
	suspendLog    *suspendLog
	observe       protocol.Observer
	wake          chan struct{} // capacity 1; wakes maintain
	marks         ownMarks      // owned by run
	locks         lockSession

	mu       sync.Mutex
	current  *heldSession            // the session for new work, or nil
	sessions map[string]*heldSession // current, and earlier ones that have not finished
	changed  chan struct{}           // closed and replaced by broadcast

	leaving context.Context // done once no further session may be opened
	leave   context.CancelCauseFunc
	closed  chan struct{} // closed when the last session is closed
}

// heldSession is one session of this node. Manager.mu guards its fields.
type heldSession struct {
	id           string
	forLocks     bool // see lockSession; never changes
	validity     *validity
	ending       chan struct{} // closed when work is signalled to stop
	over         chan struct{} // closed when work is forced to stop
	endingClosed bool
	overClosed   bool
	refused      bool          // the leader does not know the session
	requested    time.Duration // a keep-alive must be sent at or after this instant
}

func newManager(cfg protocol.Config, propose propose.Func, keepAlives *KeepAlives, runs *RunRegistry) *Manager {
	m := &Manager{
		self:          cfg.Self,
		timing:        cfg.Timing,
		latency:       cfg.Latency,
		lead:          cfg.Raft,
		machine:       cfg.Machine,
		clock:         cfg.Clock,
		log:           cfg.Log,
		propose:       propose,
		keepAlives:    keepAlives,
		runs:          runs,
		restartProved: cfg.RestartProved,
		panickedKey:   cfg.PanickedKey,
		policy:        newValidityPolicy(cfg.Timing.SessionTTL, cfg.Timing.Margin, cfg.Timing.StopBudget),
		hooks:         cfg.Hooks,
		oldestVersion: cfg.OldestVersion,
		suspend:       clock.NewSuspendDetector(cfg.Clock),
		suspendLog:    newSuspendLog(cfg.Self.InstanceID, propose, cfg.Log),
		observe:       cfg.Observe,
		wake:          make(chan struct{}, 1),
		locks:         lockSession{wanted: make(chan struct{}, 1)},
		sessions:      map[string]*heldSession{},
		changed:       make(chan struct{}),
		closed:        make(chan struct{}),
	}
	m.leaving, m.leave = context.WithCancelCause(context.Background())
	runs.onReturn = m.runReturned
	runs.ending = m.Ending
	return m
}

// runReturned wakes maintain if it may be waiting for the last run before it closes a session.
func (m *Manager) runReturned() {
	m.mu.Lock()
	defer m.mu.Unlock()
	waiting := m.leaving.Err() != nil
	for _, s := range m.sessions {
		waiting = waiting || s.endingClosed
	}
	if waiting {
		m.notify()
	}
	for range m.locks.all.Range { // the run may have been the last of a lock session
		m.locks.wake.Send()
		break
	}
}

func (m *Manager) notify() {
	syncutil.Notify(m.wake)
	m.locks.wake.Send()
}

// broadcast wakes the callers that wait for a session or a confirmation. m.mu must be held.
func (m *Manager) broadcast() {
	close(m.changed)
	m.changed = make(chan struct{})
}

// Session waits until a session is open and valid, and returns its ID.
func (m *Manager) Session(ctx context.Context) (string, error) {
	return m.await(ctx, func(*fsm.View) *heldSession { return m.current })
}

// await waits until choose, which is called with m.mu held, returns a valid session.
func (m *Manager) await(ctx context.Context, choose func(*fsm.View) *heldSession) (string, error) {
	for {
		now := m.checkClocks()
		// Take the channel before the view, which may lack a session that opens in between.
		m.mu.Lock()
		changed := m.changed
		m.mu.Unlock()
		view := m.machine.View()
		m.mu.Lock()
		if s := choose(view); s != nil {
			m.advance(s, now)
			// maintain may not have noticed yet that the session is gone.
			if _, live := view.Session(s.id); live && s.validity.remaining(now) > 0 {
				m.mu.Unlock()
				return s.id, nil
			}
		}
		m.mu.Unlock()
		select {
		case <-changed:
		case <-m.leaving.Done():
			return "", context.Cause(m.leaving)
		case <-ctx.Done():
			return "", protocol.Canceled(ctx, "no session is open and confirmed")
		}
	}
}

var closedChannel = func() chan struct{} { c := make(chan struct{}); close(c); return c }()

// endings returns a session's channels. An unknown session is over for this process, so its
// channels are closed.
func (m *Manager) endings(id string) (ending, over <-chan struct{}) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if s := m.sessions[id]; s != nil {
		return s.ending, s.over
	}
	return closedChannel, closedChannel
}

// Ending returns a channel that is closed when the session's work must begin to stop.
func (m *Manager) Ending(id string) <-chan struct{} { c, _ := m.endings(id); return c }

// Ended returns a channel that is closed when the session's work must be forced to stop.
func (m *Manager) Ended(id string) <-chan struct{} { _, c := m.endings(id); return c }

// Trusted returns the time until the session is ending, or 0 if it is not valid. It checks the
// clocks first, so that even the first caller after a host suspend gets 0 until the next
// keep-alive is confirmed.
func (m *Manager) Trusted(id string) time.Duration {
	now := m.checkClocks()
	m.mu.Lock()
	defer m.mu.Unlock()
	s := m.sessions[id]
	if s == nil {
		return 0
	}
	m.advance(s, now)
	return s.validity.remaining(now)
}

// Confirm requests a keep-alive and waits until one sent after the call is confirmed and the
// local replica covers its response.
func (m *Manager) Confirm(ctx context.Context, id string) error {
	after := m.checkClocks()
	for first := true; ; first = false {
		m.mu.Lock()
		s := m.sessions[id]
		if s == nil || s.validity.ending {
			m.mu.Unlock()
			return fsm.Errorf(fsm.CodeSessionExpired, "the session has ended")
		}
		if s.validity.sent >= after && !s.validity.suspended {
			m.mu.Unlock()
			return nil
		}
		if first {
			s.requested = max(s.requested, after)
		}
		changed := m.changed
		m.mu.Unlock()
		if first {
			m.notify()
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return protocol.Canceled(ctx, "the session was not confirmed")
		}
	}
}

// checkClocks detects clock jumps and returns the current instant. After a host suspend, every
// session is invalid until it is confirmed again. A step of the wall clock only triggers a
// keep-alive.
func (m *Manager) checkClocks() (now time.Duration) {
	now, suspended, stepped := m.suspend.Check()
	if suspended == 0 && stepped == 0 {
		return now
	}
	m.mu.Lock()
	for _, s := range m.sessions {
		if suspended > 0 {
			s.validity.markResumed(now)
		}
		s.requested = now
		m.advance(s, now)
	}
	m.mu.Unlock()
	if suspended > 0 {
		m.suspendLog.record(suspended, m.grants())
		m.log.Warn("host was suspended; leases are invalid until the next confirmed keep-alive", "slept", suspended)
	}
	if stepped != 0 {
		m.log.Info("wall clock jumped", "by", stepped)
	}
	m.notify()
	return now
}

// grants returns the tokens that this process holds, by key: the leases of its sessions and
// the runs that have not returned.
func (m *Manager) grants() map[string]uint64 {
	grants := map[string]uint64{}
	view := m.machine.View()
	m.mu.Lock()
	for id := range m.sessions {
		for l := range view.SessionLeases(id) {
			grants[l.Key] = l.Token
		}
	}
	m.mu.Unlock()
	for _, r := range m.runs.List() {
		grants[r.Key] = r.Token
	}
	return grants
}

// advance is where a holder stops trusting its session: it moves the session's validity to now
// and closes the ending and over channels when they are due. m.mu must be held.
func (m *Manager) advance(s *heldSession, now time.Duration) {
	wasEnding := s.validity.ending
	ending, over := s.validity.advance(now)
	if ending && !wasEnding {
		m.logLoss(s, "no keep-alive was confirmed in time", now)
	}
	if ending && !s.endingClosed {
		s.endingClosed = true
		if m.current == s {
			m.current = nil
		}
		close(s.ending)
		m.broadcast()
	}
	if over && !s.overClosed {
		s.overClosed = true
		close(s.over)
	}
}

// logLoss logs the only warning about a lost session. The holders of its leases log at a lower level.
func (m *Manager) logLoss(s *heldSession, cause string, now time.Duration) {
	m.log.Warn("session lost; all work under its leases is stopped", "cause", cause,
		"last_confirmed", (now - s.validity.sent).Round(time.Millisecond), "request_locks", s.forLocks)
}

// end ends a session that the cluster no longer has. That is a loss unless the node may have closed it.
func (m *Manager) end(s *heldSession) {
	closed := m.readyToClose(s.id, false)
	m.mu.Lock()
	defer m.mu.Unlock()
	now := m.clock.Boot()
	if !closed && !s.validity.ending {
		m.logLoss(s, "the cluster has ended it", now)
	}
	s.refused = true
	s.validity.end(now)
	m.advance(s, now)
}

// finish ends a session locally and forgets it.
func (m *Manager) finish(s *heldSession) {
	inUse := m.runs.outstanding(s.id) > 0
	m.mu.Lock()
	defer m.mu.Unlock()
	now := m.clock.Boot()
	if inUse && !s.validity.ending {
		m.logLoss(s, "the node has stopped", now)
	}
	s.validity.end(now)
	m.advance(s, now)
	delete(m.sessions, s.id)
	m.broadcast()
}

// run opens one session after another until ctx is done or close is called.
func (m *Manager) run(ctx context.Context) error {
	defer m.FinishAll()
	octx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(m.leaving, func() { cancel(context.Cause(m.leaving)) })()
	var locks sync.WaitGroup
	locks.Go(func() { m.runLockSessions(ctx, octx) })
	for octx.Err() == nil {
		s, err := m.open(octx)
		if err != nil {
			break
		}
		m.maintain(ctx, s)
	}
	cancel(nil)
	locks.Wait()
	close(m.closed)
	<-ctx.Done()
	return nil
}

// FinishAll ends all sessions locally. A node that stops no longer renews or times them, so
// none may stay valid.
func (m *Manager) FinishAll() {
	m.mu.Lock()
	all := make([]*heldSession, 0, len(m.sessions))
	for _, s := range m.sessions {
		all = append(all, s)
	}
	m.mu.Unlock()
	for _, s := range all {
		m.finish(s)
	}
}

// StopAll ends all sessions as if their keep-alives had failed: work is signalled to stop now,
// and has the stop budget to do so.
func (m *Manager) StopAll() {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := m.clock.Boot()
	for _, s := range m.sessions {
		s.validity.stop(now)
		m.advance(s, now)
	}
	m.notify()
}

// RenewAge returns the time since the newest confirmed keep-alive was sent. It reports false
// if there is no session.
func (m *Manager) RenewAge() (time.Duration, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.current == nil {
		return 0, false
	}
	return m.clock.Boot() - m.current.validity.sent, true
}

// Leave stops the manager from opening sessions, and runs from beginning. The current session is
// closed once no run is outstanding.
func (m *Manager) Leave(cause error) {
	m.runs.close()
	m.leave(cause)
}

// close closes the session once no run is outstanding and opens no other. If ctx is done
// first, the error states the reason, and the session expires after its TTL.
func (m *Manager) close(ctx context.Context) error {
	m.Leave(fsm.Errorf(fsm.CodeClosing, "the node is leaving"))
	m.notify()
	select {
	case <-m.closed:
		return nil
	case <-ctx.Done():
		what := "the session could not be closed and will expire after its TTL"
		if n := len(m.runs.List()); n > 0 {
			what = "the session stays open: runs have not returned"
		}
		return protocol.Canceled(ctx, what)
	}
}

// Deadline returns the session for new work and the instant at which that work will be
// signalled to stop unless the session is renewed. id is empty if no session is valid. changed
// is closed when the result may have changed.
func (m *Manager) Deadline() (id string, stopAt time.Duration, changed <-chan struct{}) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if s := m.current; s != nil && s.validity.remaining(m.clock.Boot()) > 0 {
		id, stopAt = s.id, m.policy.stopAt(s.validity.sent)
	}
	return id, stopAt, m.changed
}
