package lease

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/clock"
	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/lease/latency"
	"github.com/miwnode/miwnode/internal/lease/propose"
	"github.com/miwnode/miwnode/internal/lease/protocol"
)

// Holder is a node's side of its leases. It opens the node's session, renews it, signals its work
// when validity ends, and opens the next one once the previous one is gone from the replicated
// state. It is safe for concurrent use.
type Holder struct {
	// Timing has the node's settings, with their defaults applied.
	Timing protocol.Timing
	// Runs has the claims and the outstanding runs of all sessions.
	Runs *RunRegistry
	// Locks admits the request locks of App.Acquire.
	Locks *RequestLocks

	self          protocol.Self
	latency       *latency.Meter
	lead          protocol.Leadership
	machine       *fsm.Machine
	clock         clock.Clock
	log           *slog.Logger
	propose       propose.Func
	keepAlives    *KeepAlives
	closing       context.Context                // see protocol.Config.Closing
	explain       func(error) error              // see protocol.Config.ExplainNoLeader
	restartProved func(ctx context.Context) bool // see protocol.Config.RestartProved
	panickedKey   string                         // see protocol.Config.PanickedKey; only open uses it, and clears it
	policy        validityPolicy
	hooks         *failpoint.Hooks // never nil
	oldestVersion uint32
	suspend       *clock.SuspendDetector
	suspendLog    *suspendLog
	observe       protocol.Observer
	simulation    atomic.Pointer[Observer] // see Observe
	wake          chan struct{}            // capacity 1; wakes maintain
	marks         ownMarks                 // owned by run
	lockSession   lockSession
	running       runningClock
	groups        sync.Map // the names that ReserveGroup has handed out, as keys

	halt struct {
		mu     sync.Mutex
		ctx    context.Context // done if the instance was draining or closing at the last updateHalt
		cancel context.CancelCauseFunc
	}

	mu       sync.Mutex
	current  *Session            // the session for new work, or nil; never one that is ending
	sessions map[string]*Session // current, and earlier ones that have not finished
	changed  chan struct{}       // closed and replaced by broadcast

	leaving context.Context // done once no further session may be opened
	leave   context.CancelCauseFunc
	closed  chan struct{} // closed when the last session is closed
}

func newHolder(cfg protocol.Config, propose propose.Func, keepAlives *KeepAlives) *Holder {
	h := &Holder{
		Timing:        cfg.Timing,
		self:          cfg.Self,
		latency:       cfg.Latency,
		lead:          cfg.Raft,
		machine:       cfg.Machine,
		clock:         cfg.Clock,
		log:           cfg.Log,
		propose:       propose,
		keepAlives:    keepAlives,
		closing:       cfg.Closing,
		explain:       cfg.ExplainNoLeader,
		restartProved: cfg.RestartProved,
		panickedKey:   cfg.PanickedKey,
		policy:        newValidityPolicy(cfg.Timing.SessionTTL, cfg.Timing.Margin, cfg.Timing.StopBudget),
		hooks:         cmp.Or(cfg.Hooks, &failpoint.Hooks{}),
		oldestVersion: cfg.OldestVersion,
		suspend:       clock.NewSuspendDetector(cfg.Clock),
		suspendLog:    newSuspendLog(cfg.Self.InstanceID, propose, cfg.Log),
		observe:       cfg.Observe,
		wake:          make(chan struct{}, 1),
		lockSession:   lockSession{wanted: make(chan struct{}, 1)},
		sessions:      map[string]*Session{},
		changed:       make(chan struct{}),
		closed:        make(chan struct{}),
	}
	h.running = runningClock{tolerance: cfg.Timing.StopBudget / 10, hooks: h.hooks, unused: make(chan struct{}, 1)}
	h.Runs = newRunRegistry(cfg, h)
	h.Locks = newRequestLocks(h)
	h.leaving, h.leave = context.WithCancelCause(context.Background())
	h.halt.ctx, h.halt.cancel = context.WithCancelCause(context.Background())
	context.AfterFunc(h.closing, func() { h.updateHalt() }) // a node can close without ever having run
	return h
}

// Observe makes o follow all runs that begin from now on. It is for simulations.
func (h *Holder) Observe(o Observer) { h.simulation.Store(&o) }

// observer returns the argument of Observe, or nil.
func (h *Holder) observer() Observer {
	if o := h.simulation.Load(); o != nil {
		return *o
	}
	return nil
}

// HeldUp returns how long this process was stopped, suspended or starved, if it has only just
// resumed. It returns 0 if there was no such pause or none is known.
func (h *Holder) HeldUp() time.Duration {
	if h.hooks.HeldUp != nil {
		return h.hooks.HeldUp()
	}
	return h.Runs.reporter.PausedFor()
}

// SetRunning tells the history whether the work under a grant is running. It is for a run that
// supervises the real work and waits between its restarts, as that of a worker does.
func (h *Holder) SetRunning(key string, token uint64, running bool) {
	if running {
		h.Runs.downtime.Started(key, token)
	} else {
		h.Runs.downtime.Stopped(token, true)
	}
}

// ReserveGroup makes the caller this instance's only member of a group, until it calls release. ok is
// false if there is another. Two members would both run the grants of their common session.
func (h *Holder) ReserveGroup(name string) (release func(), ok bool) {
	_, taken := h.groups.LoadOrStore(name, nil)
	return func() { h.groups.Delete(name) }, !taken
}

// runReturned wakes maintain if it may be waiting for the last run before it closes a session.
func (h *Holder) runReturned() {
	h.mu.Lock()
	defer h.mu.Unlock()
	waiting := h.leaving.Err() != nil
	for _, s := range h.sessions {
		waiting = waiting || s.validity.ending
	}
	if waiting {
		h.notify()
	}
	for range h.lockSession.all.Range { // the run may have been the last of a lock session
		h.lockSession.wake.Send()
		break
	}
}

func (h *Holder) notify() {
	syncutil.Notify(h.wake)
	h.lockSession.wake.Send()
}

// broadcast wakes the callers that wait for a session or a confirmation. h.mu must be held.
func (h *Holder) broadcast() {
	close(h.changed)
	h.changed = make(chan struct{})
}

// Session waits until the node has a session that is open and valid.
func (h *Holder) Session(ctx context.Context) (*Session, error) {
	return h.await(ctx, func(*fsm.View) *Session { return h.current })
}

// await waits until choose, which is called with h.mu held, returns a valid session.
func (h *Holder) await(ctx context.Context, choose func(*fsm.View) *Session) (*Session, error) {
	for {
		now := h.checkClocks()
		// Take the channel before the view, which may lack a session that opens in between.
		h.mu.Lock()
		changed := h.changed
		h.mu.Unlock()
		view := h.machine.View()
		h.mu.Lock()
		if s := choose(view); s != nil {
			h.advance(s, now)
			// maintain may not have noticed yet that the session is gone.
			if _, live := view.Session(s.id); live && s.validity.remaining(now) > 0 {
				h.mu.Unlock()
				return s, nil
			}
		}
		h.mu.Unlock()
		select {
		case <-changed:
		case <-h.leaving.Done():
			return nil, context.Cause(h.leaving)
		case <-ctx.Done():
			return nil, h.explain(protocol.Canceled(ctx, "no session is open and confirmed"))
		}
	}
}

// SessionByID returns a session of this node. One that the node does not know has ended.
func (h *Holder) SessionByID(id string) *Session {
	h.mu.Lock()
	defer h.mu.Unlock()
	if s := h.sessions[id]; s != nil {
		return s
	}
	s := h.newSession(id, &validity{policy: h.policy, ending: true, over: true}, false)
	s.markEnding(ErrSessionLost)
	s.endedSent = true
	close(s.ended)
	return s
}

// checkClocks detects clock jumps and returns the current instant. After a host suspend, every
// session is invalid until it is confirmed again. A step of the wall clock only triggers a
// keep-alive.
func (h *Holder) checkClocks() (now time.Duration) {
	now, suspended, stepped := h.suspend.Check()
	if suspended == 0 && stepped == 0 {
		return now
	}
	h.mu.Lock()
	for _, s := range h.sessions {
		if suspended > 0 {
			s.validity.markResumed(now)
		}
		s.requested = now
		h.advance(s, now)
	}
	h.mu.Unlock()
	if suspended > 0 {
		h.suspendLog.record(suspended, h.grants())
		h.log.Warn("host was suspended; leases are invalid until the next confirmed keep-alive", "slept", suspended)
	}
	if stepped != 0 {
		h.log.Info("wall clock jumped", "by", stepped)
	}
	h.notify()
	return now
}

// grants returns the tokens that this process holds, by key: the leases of its sessions and
// the runs that have not returned.
func (h *Holder) grants() map[string]uint64 {
	grants := map[string]uint64{}
	view := h.machine.View()
	h.mu.Lock()
	for id := range h.sessions {
		for l := range view.SessionLeases(id) {
			grants[l.Key] = l.Token
		}
	}
	h.mu.Unlock()
	for _, r := range h.Runs.List() {
		grants[r.Key] = r.Token
	}
	return grants
}

// advance is where a holder stops trusting its session: it moves the session's validity to now
// and signals its work when that is due. h.mu must be held.
func (h *Holder) advance(s *Session, now time.Duration) {
	wasEnding := s.validity.ending
	ending, over := s.validity.advance(now)
	if ending && !wasEnding {
		h.logLoss(s, "no keep-alive was confirmed in time", now)
	}
	if ending && s.ending.Err() == nil {
		if h.current == s {
			h.current = nil
		}
		s.markEnding(ErrSessionLost)
		h.broadcast()
	}
	if over && !s.endedSent {
		s.endedSent = true
		h.signalEnded(s)
	}
}

func (h *Holder) signalEnded(s *Session) {
	o := h.observer()
	if o == nil {
		close(s.ended)
		return
	}
	go func() {
		if o.SessionEnded(s) {
			close(s.ended)
		}
	}()
}

// logLoss logs the only warning about a lost session. The holders of its leases log at a lower level.
func (h *Holder) logLoss(s *Session, cause string, now time.Duration) {
	h.log.Warn("session lost; all work under its leases is stopped", "cause", cause,
		"last_confirmed", (now - s.validity.sent).Round(time.Millisecond), "request_locks", s.forLocks)
}

// end ends a session that the cluster no longer has. That is a loss unless the node may have closed it.
func (h *Holder) end(s *Session) {
	closed := h.readyToClose(s, false)
	h.mu.Lock()
	defer h.mu.Unlock()
	now := h.clock.Boot()
	if !closed && !s.validity.ending {
		h.logLoss(s, "the cluster has ended it", now)
	}
	s.refused = true
	s.validity.end(now)
	h.advance(s, now)
}

// finish ends a session locally and forgets it.
func (h *Holder) finish(s *Session) {
	inUse := h.Runs.outstanding(s) > 0
	h.mu.Lock()
	defer h.mu.Unlock()
	now := h.clock.Boot()
	if inUse && !s.validity.ending {
		h.logLoss(s, "the node has stopped", now)
	}
	s.validity.end(now)
	h.advance(s, now)
	delete(h.sessions, s.id)
	h.broadcast()
}

// run opens one session after another until ctx is done or close is called.
func (h *Holder) run(ctx context.Context) error {
	defer h.FinishAll()
	octx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(h.leaving, func() { cancel(context.Cause(h.leaving)) })()
	var locks sync.WaitGroup
	locks.Go(func() { h.runLockSessions(ctx, octx) })
	for octx.Err() == nil {
		s, err := h.open(octx)
		if err != nil {
			break
		}
		h.maintain(ctx, s)
	}
	cancel(nil)
	locks.Wait()
	close(h.closed)
	<-ctx.Done()
	return nil
}

// FinishAll ends all sessions locally. A node that stops no longer renews or times them, so
// none may stay valid.
func (h *Holder) FinishAll() {
	h.mu.Lock()
	all := make([]*Session, 0, len(h.sessions))
	for _, s := range h.sessions {
		all = append(all, s)
	}
	h.mu.Unlock()
	for _, s := range all {
		h.finish(s)
	}
}

// StopAll ends all sessions as if their keep-alives had failed: work is signalled to stop now,
// and has the stop budget to do so.
func (h *Holder) StopAll() {
	h.mu.Lock()
	defer h.mu.Unlock()
	now := h.clock.Boot()
	for _, s := range h.sessions {
		s.validity.stop(now)
		h.advance(s, now)
	}
	h.notify()
}

// RenewAge returns the time since the newest confirmed keep-alive was sent. It reports false
// if there is no session.
func (h *Holder) RenewAge() (time.Duration, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.current == nil {
		return 0, false
	}
	return h.clock.Boot() - h.current.validity.sent, true
}

// Leave stops the manager from opening sessions, and runs from beginning. The current session is
// closed once no run is outstanding.
func (h *Holder) Leave(cause error) {
	h.Runs.close()
	h.leave(cause)
}

// close closes the session once no run is outstanding and opens no other. If ctx is done
// first, the error states the reason, and the session expires after its TTL.
func (h *Holder) close(ctx context.Context) error {
	h.Leave(fsm.Errorf(fsm.CodeClosing, "the node is leaving"))
	h.notify()
	select {
	case <-h.closed:
		return nil
	case <-ctx.Done():
		what := "the session could not be closed and will expire after its TTL"
		if n := len(h.Runs.List()); n > 0 {
			what = "the session stays open: runs have not returned"
		}
		return protocol.Canceled(ctx, what)
	}
}

// Deadline returns the session for new work and the instant at which that work will be
// signalled to stop unless the session is renewed. id is empty if no session is valid. changed
// is closed when the result may have changed.
func (h *Holder) Deadline() (id string, stopAt time.Duration, changed <-chan struct{}) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if s := h.current; s != nil && s.validity.remaining(h.clock.Boot()) > 0 {
		id, stopAt = s.id, h.policy.stopAt(s.validity.sent)
	}
	return id, stopAt, h.changed
}
