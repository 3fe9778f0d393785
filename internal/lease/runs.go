package lease

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/clock"
	"github.com/miwnode/miwnode/internal/lease/downtime"
	"github.com/miwnode/miwnode/internal/lease/overlap"
	"github.com/miwnode/miwnode/internal/lease/propose"
	"github.com/miwnode/miwnode/internal/lease/protocol"
)

const (
	// unclaimedAfter is how long a grant may go unclaimed before it is released.
	unclaimedAfter = time.Second
	// sweepEvery is how often all of this node's leases are checked against the claims. Grants
	// that arrive in a snapshot produce no events.
	sweepEvery = 30 * time.Second
)

// Run is converted to node.Run, which describes the fields.
type Run struct {
	ID          uint64
	Key         string
	Token       uint64
	Age         time.Duration
	StoppingFor time.Duration
	StuckFor    time.Duration
	Stack       string
}

// RunRegistry tracks, for each key, the holders in this process that wait for or hold its
// lease, and the run that has not yet returned. A key has one slot in the process, across
// sessions: if a lease is lost and acquired again, the new run waits for the old one to
// return.
//
// The registry also decides when the node gives up a valid grant or session. It does so under the
// lock that Begin takes, so that no run is outstanding then and none begins afterwards.
type RunRegistry struct {
	self     protocol.Self
	propose  propose.Func
	machine  *fsm.Machine
	clock    clock.Clock
	log      *slog.Logger
	wake     chan struct{}
	observe  protocol.Observer
	reporter *overlap.Reporter
	downtime *downtime.Recorder
	// onReturn is called after each run returns, with no lock held.
	onReturn func()
	// ending is Manager.Ending. It is called with no lock held.
	ending func(session string) <-chan struct{}
	// lockSessions has the IDs of the open lock sessions as keys.
	lockSessions sync.Map

	mu        sync.Mutex
	claims    map[claim]int             // calls of Claim that have not been dropped
	taken     map[string]*slot          // by key
	runsOf    map[uint64]*slot          // by run ID
	stuck     map[string]bool           // keys of the runs that are stuck
	last      uint64                    // the last run ID issued
	unclaimed map[string]unclaimedGrant // by key
	releasing *releaseAttempt           // the latest release of an unclaimed grant, or nil
	empty     chan struct{}             // closed while no run is outstanding
	closed    bool                      // no run may begin
}

// claim names a local holder of a key.
type claim struct{ key, holder string }

// slot is an outstanding run.
type slot struct {
	run      uint64
	key      string
	token    uint64
	session  string // the grant's session; "" if the replica does not know it
	began    time.Duration
	stopping time.Duration // 0 until signalled to stop
	stuck    time.Duration // 0 until found stuck
	rests    bool          // see RunRegistry.Rest
	stack    string
	free     chan struct{} // closed by Returned
}

// unclaimedGrant is a grant to this node that no local holder claims. It is released at due.
type unclaimedGrant struct {
	token uint64
	due   time.Duration
}

// releaseAttempt is the release of an unclaimed grant.
type releaseAttempt struct {
	lease *fsm.Lease
	done  chan struct{} // closed when the grant has ended or the node has stopped
}

func newRunRegistry(cfg protocol.Config, propose propose.Func) *RunRegistry {
	r := &RunRegistry{
		self:      cfg.Self,
		propose:   propose,
		machine:   cfg.Machine,
		clock:     cfg.Clock,
		log:       cfg.Log,
		wake:      make(chan struct{}, 1),
		observe:   cfg.Observe,
		claims:    map[claim]int{},
		taken:     map[string]*slot{},
		runsOf:    map[uint64]*slot{},
		stuck:     map[string]bool{},
		unclaimed: map[string]unclaimedGrant{},
		empty:     make(chan struct{}),
	}
	close(r.empty)
	return r
}

// Claim records that a local holder waits for or holds key, until drop is called.
func (r *RunRegistry) Claim(key, holder string) (drop func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.claims[claim{key, holder}]++
	return sync.OnceFunc(func() { r.drop(key, holder) })
}

func (r *RunRegistry) drop(key, holder string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	c := claim{key, holder}
	if r.claims[c]--; r.claims[c] <= 0 {
		delete(r.claims, c)
	}
	for lease := range r.machine.View().LeasesOf(key) {
		r.trackIfUnclaimed(lease)
	}
}

// trackIfUnclaimed schedules the release of a grant to this node that has no local claim. An
// acquire that was cancelled, or whose response was lost, may be granted at any later time.
// Without the release, the key would stay with a live session whose holder does not know about
// it. r.mu must be held.
func (r *RunRegistry) trackIfUnclaimed(lease *fsm.Lease) {
	if !r.isUnclaimed(lease) {
		return
	}
	if old, ok := r.unclaimed[lease.Key]; ok && old.token == lease.Token {
		return
	}
	r.unclaimed[lease.Key] = unclaimedGrant{token: lease.Token, due: r.clock.Boot() + unclaimedAfter}
	syncutil.Notify(r.wake)
}

// isUnclaimed reports whether the grant belongs to this node and has neither a claim nor a
// run. r.mu must be held.
func (r *RunRegistry) isUnclaimed(lease *fsm.Lease) bool {
	_, forLocks := r.lockSessions.Load(lease.SessionID)
	// Only grants to this instance or to one of its lock sessions may be released. The holder of
	// any other grant makes no claim here, even while it is running.
	ours := lease.Who != nil && (lease.Who.InstanceID == r.self.InstanceID || forLocks)
	if lease.State == fsm.Barred || !ours {
		return false
	}
	if r.claims[claim{lease.RequestedKey(), lease.Holder}] > 0 {
		return false
	}
	run := r.taken[lease.Key]
	return run == nil || run.token != lease.Token
}

// applied checks an entry's grants for claims. It is called on the apply goroutine.
func (r *RunRegistry) applied(o *fsm.Outcome) {
	for _, e := range o.Events {
		// A lock session has the instance's ID as its name. A client can use that name too, so
		// isUnclaimed checks the session.
		mayBeOurs := e.Who != nil && (e.Who.InstanceID == r.self.InstanceID || e.Who.Name == r.self.InstanceID)
		if e.Type != fsm.EventLeaseGranted || !mayBeOurs {
			continue
		}
		if lease, ok := r.machine.View().Lease(e.Key); ok {
			r.mu.Lock()
			r.trackIfUnclaimed(lease)
			r.mu.Unlock()
		}
	}
}

// run releases unclaimed grants until ctx is done.
func (r *RunRegistry) run(ctx context.Context) error {
	timer := r.clock.NewTimer()
	defer timer.Stop()
	sweep := r.clock.Boot() + sweepEvery
	for {
		now := r.clock.Boot()
		if now >= sweep {
			sweep = now + sweepEvery
			r.sweep()
		}
		due, next := r.due(now)
		for _, lease := range due {
			r.release(ctx, lease)
		}
		if len(due) > 0 {
			continue
		}
		timer.SetAt(min(next, sweep))
		select {
		case <-timer.C():
		case <-r.wake:
		case <-ctx.Done():
			return nil
		}
	}
}

// sweep checks every lease of this node's sessions against the claims.
func (r *RunRegistry) sweep() {
	view := r.machine.View()
	if session, ok := view.NodeSession(r.self.NodeID); ok {
		r.sweepSession(view, session.ID)
	}
	for id := range r.lockSessions.Range {
		r.sweepSession(view, id.(string))
	}
}

func (r *RunRegistry) sweepSession(view *fsm.View, id string) {
	for lease := range view.SessionLeases(id) {
		r.mu.Lock()
		r.trackIfUnclaimed(lease)
		r.mu.Unlock()
	}
}

// due returns the grants that have been unclaimed for long enough, and when to check next.
func (r *RunRegistry) due(now time.Duration) (due []*fsm.Lease, next time.Duration) {
	next = now + sweepEvery
	r.mu.Lock()
	defer r.mu.Unlock()
	var view *fsm.View
	for key, x := range r.unclaimed {
		if x.due > now {
			next = min(next, x.due)
			continue
		}
		delete(r.unclaimed, key)
		if view == nil {
			view = r.machine.View()
		}
		if lease, ok := view.Lease(key); ok && lease.Token == x.token && r.isUnclaimed(lease) {
			due = append(due, lease)
		}
	}
	return due, next
}

// release releases the grant unless it has been claimed since it became due. It releases by
// token, never by key alone, so it cannot affect a later grant.
//
// A proposal that fails may still be applied, so the decision is final: release retries, and Begin
// admits no run under the grant, until the local replica shows that the grant has ended.
func (r *RunRegistry) release(ctx context.Context, lease *fsm.Lease) {
	r.mu.Lock()
	if ctx.Err() != nil || !r.isUnclaimed(lease) {
		r.mu.Unlock()
		return
	}
	done := make(chan struct{})
	defer close(done)
	r.releasing = &releaseAttempt{lease: lease, done: done}
	r.mu.Unlock()

	for ctx.Err() == nil && r.isCurrent(lease) {
		attempt, cancel := context.WithTimeout(ctx, unclaimedAfter)
		lost := syncutil.IsClosed(r.ending(lease.SessionID)) // the next owner of a singleton depends on this
		res, err := r.propose(attempt, &fsm.Release{Key: lease.Key, Token: lease.Token, SessionId: lease.SessionID, SessionLost: lost})
		if err == nil {
			r.log.Info("released an unclaimed grant", "key", lease.Key, "token", lease.Token, "code", fsm.Code(res.GetCode()))
		}
		if r.isCurrent(lease) {
			<-attempt.Done()
		}
		cancel()
	}
}

// isCurrent reports whether the local replica still shows the grant.
func (r *RunRegistry) isCurrent(lease *fsm.Lease) bool {
	l, ok := r.machine.View().Lease(lease.Key)
	return ok && l.Token == lease.Token && l.State != fsm.Barred
}

// Begin waits until the key's slot is free and the grant is not being released, takes the slot,
// and returns the run's ID. The caller must then check that the local replica still shows the grant.
func (r *RunRegistry) Begin(ctx context.Context, key string, token uint64) (run uint64, err error) {
	for {
		r.mu.Lock()
		var wait <-chan struct{}
		if old := r.taken[key]; old != nil {
			wait = old.free
		} else if p := r.releasing; p != nil && p.lease.Token == token && p.lease.Key == key {
			if !syncutil.IsClosed(p.done) {
				wait = p.done
			} else if r.isCurrent(p.lease) {
				r.mu.Unlock()
				return 0, fsm.Errorf(fsm.CodeClosing, "the node stopped while it was releasing the lease")
			}
		}
		if wait == nil {
			break
		}
		r.mu.Unlock()
		select {
		case <-wait:
		case <-ctx.Done():
			return 0, context.Cause(ctx)
		}
	}
	defer r.mu.Unlock()
	if ctx.Err() != nil {
		return 0, context.Cause(ctx)
	}
	if r.closed {
		return 0, fsm.Errorf(fsm.CodeClosing, "the node is closing its session and starts no more work")
	}
	r.last++
	x := &slot{run: r.last, key: key, token: token, began: r.clock.Boot(), free: make(chan struct{})}
	if lease, ok := r.machine.View().Lease(key); ok && lease.Token == token {
		x.session = lease.SessionID
	}
	if len(r.runsOf) == 0 {
		r.empty = make(chan struct{})
	}
	r.taken[key] = x
	r.runsOf[x.run] = x
	return x.run, nil
}

// Started records that the run's work starts now. The work may run only between Started and
// Finished; the slot is held longer, from Begin to Returned.
func (r *RunRegistry) Started(run uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if x := r.runsOf[run]; x != nil {
		now := r.reporter.Started(run, x.key, x.token)
		r.downtime.StartedAt(x.key, x.token, now)
	}
}

// Rest records, before Finished, that the run's work is idle rather than down until done is called.
func (r *RunRegistry) Rest(run uint64) (done func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	x := r.runsOf[run]
	if x == nil {
		return func() {}
	}
	x.rests = true
	unwatch := r.reporter.Rest(run)
	return sync.OnceFunc(func() {
		r.downtime.Stopped(x.token, true)
		unwatch()
	})
}

// Finished records that the run's work has finished.
func (r *RunRegistry) Finished(run uint64) {
	now, pausedFor := r.reporter.Finished(run)
	r.mu.Lock()
	defer r.mu.Unlock()
	if x := r.runsOf[run]; x != nil && !x.rests {
		r.downtime.StoppedAt(x.token, now, pausedFor)
	}
}

// Stopping records that the run was signalled to stop.
func (r *RunRegistry) Stopping(run uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if x := r.runsOf[run]; x != nil && x.stopping == 0 {
		x.stopping = r.clock.Boot()
	}
}

// Stuck records and logs that the run has failed to return.
func (r *RunRegistry) Stuck(run uint64, stack string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if x := r.runsOf[run]; x != nil {
		x.stuck, x.stack = cmp.Or(x.stuck, r.clock.Boot()), stack
		r.stuck[x.key] = true
		r.log.Error("run is stuck", "key", x.key, "token", x.token)
	}
}

// StuckKeys returns the keys of the runs that are stuck.
func (r *RunRegistry) StuckKeys() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Collect(maps.Keys(r.stuck))
}

// Returned frees the run's slot. Further calls have no effect.
func (r *RunRegistry) Returned(run uint64) {
	r.mu.Lock()
	x := r.runsOf[run]
	if x != nil {
		delete(r.runsOf, run)
		delete(r.taken, x.key)
		delete(r.stuck, x.key)
		close(x.free)
		if len(r.runsOf) == 0 {
			close(r.empty)
		}
		if lease, ok := r.machine.View().Lease(x.key); ok {
			r.trackIfUnclaimed(lease)
		}
		r.reporter.Dropped(run)
		if !x.rests {
			r.downtime.Stopped(x.token, false)
		}
		if x.stopping != 0 {
			r.observe.RecordStop(r.clock.Boot() - x.stopping)
		}
	}
	r.mu.Unlock()
	if x != nil && r.onReturn != nil {
		r.onReturn()
	}
}

// Idle returns a channel that is closed once no run is outstanding.
func (r *RunRegistry) Idle() <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.empty
}

// CloseIfIdle makes Begin refuse all further runs, unless one is outstanding. It reports whether
// it did.
func (r *RunRegistry) CloseIfIdle() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	idle := len(r.runsOf) == 0
	r.closed = r.closed || idle
	return idle
}

// close makes Begin refuse all further runs.
func (r *RunRegistry) close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.closed = true
}

// outstanding counts the runs of the session, and those whose session is unknown.
func (r *RunRegistry) outstanding(session string) (n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, x := range r.runsOf {
		if x.session == session || x.session == "" {
			n++
		}
	}
	return n
}

// List returns the outstanding runs, oldest first.
func (r *RunRegistry) List() []Run {
	now := r.clock.Boot()
	since := func(at time.Duration) time.Duration {
		if at == 0 {
			return 0
		}
		return max(1, now-at)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	all := make([]Run, 0, len(r.runsOf))
	for _, x := range r.runsOf {
		all = append(all, Run{
			ID: x.run, Key: x.key, Token: x.token, Age: now - x.began,
			StoppingFor: since(x.stopping), StuckFor: since(x.stuck), Stack: x.stack,
		})
	}
	slices.SortFunc(all, func(a, b Run) int { return cmp.Compare(a.ID, b.ID) })
	return all
}
