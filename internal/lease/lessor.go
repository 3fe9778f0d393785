package lease

import (
	"cmp"
	"container/heap"
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/clock"
	"github.com/miwnode/miwnode/internal/lease/latency"
	"github.com/miwnode/miwnode/internal/lease/protocol"
)

const (
	// lessorCheckInterval is the longest time between two clock checks. A check that is more
	// than lessorSlack late means that the process was paused. With the default raft timeout, the
	// checks coincide with the heartbeats.
	lessorCheckInterval = 200 * time.Millisecond
	lessorSlack         = 150 * time.Millisecond
	// maxExpiryBatch limits the commands in one proposal.
	maxExpiryBatch = 1024
)

// lessor holds the leader's deadlines for sessions, revokes, lock delays and marks. They are
// not in the log and do not outlive the term. A new leader restarts every timer in full, so a
// deadline is never earlier than its holder expects. Minimum holds are the exception: they
// continue in the next term; see holdEnds.
//
// Deadlines are in lessor time: boot time minus the time this process was paused.
type lessor struct {
	lead    protocol.Leadership
	machine *fsm.Machine
	commit  protocol.LeaderCommitFunc
	clock   clock.Clock
	latency *latency.Meter
	log     *slog.Logger
	wake    chan struct{}      // capacity 1; the queue has an earlier deadline
	began   syncutil.Broadcast // sent when term has been set

	mu        sync.Mutex
	term      uint64        // the term being served, or 0
	paused    time.Duration // total pause time in this term
	lastCheck time.Duration // boot time of the last clock check
	sessions  map[string]*deadline
	timers    map[timerName]*deadline
	queue     deadlines
	holds     holdEnds // in boot time, and kept in every term
}

// timerKind is the kind of thing that a timer expires.
type timerKind uint8

const (
	sessionTimer timerKind = iota
	revokeTimer
	barTimer
	drainTimer
	cordonTimer
	pinTimer
	pauseTimer
	grantBarTimer
	holdTimer
)

// timerName identifies a timer. For a grant, name and number are the key and token. For a
// mark, they are the instance ID or the workload's lease key, and the mark's revision.
type timerName struct {
	kind   timerKind
	name   string
	number uint64
}

// deadline is one pending expiry.
type deadline struct {
	timerName
	at time.Duration // lessor time
	// queued orders the heap and is never later than at. A keep-alive changes only at, so a
	// session is requeued once per TTL rather than once per renewal.
	queued time.Duration
	ttl    time.Duration // sessions only
	owner  string        // sessions only; for logs
	// proposed means that the expiry is decided. The session is not renewed again in this
	// term, whatever the outcome of the proposal.
	proposed bool
}

// deadlines is a min-heap ordered by deadline.queued.
type deadlines []*deadline

func (q deadlines) Len() int           { return len(q) }
func (q deadlines) Less(i, j int) bool { return q[i].queued < q[j].queued }
func (q deadlines) Swap(i, j int)      { q[i], q[j] = q[j], q[i] }
func (q *deadlines) Push(x any)        { *q = append(*q, x.(*deadline)) }
func (q *deadlines) Pop() any {
	old := *q
	d := old[len(old)-1]
	old[len(old)-1] = nil
	*q = old[:len(old)-1]
	return d
}

func newLessor(cfg protocol.Config, commit protocol.LeaderCommitFunc) *lessor {
	return &lessor{
		lead:    cfg.Raft,
		machine: cfg.Machine,
		commit:  commit,
		clock:   cfg.Clock,
		latency: cfg.Latency,
		log:     cfg.Log,
		wake:    make(chan struct{}, 1),
		holds:   holdEnds{},
	}
}

// renewalStatus is the lessor's result for one keep-alive.
type renewalStatus uint8

const (
	renewed  renewalStatus = iota // the deadline was extended
	expiring                      // the expiry is decided; no more renewals in this term
	unknown                       // the replica has no such session
)

// awaitServing waits while this node leads a term that the lessor does not serve yet, for at most
// limit.
func (l *lessor) awaitServing(ctx context.Context, limit time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for {
		began, changed := l.began.Wait(), l.lead.Changed()
		term, leads := l.lead.Leading()
		l.mu.Lock()
		serves := l.term == term
		l.mu.Unlock()
		if serves || !leads {
			return
		}
		select {
		case <-began:
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// renew extends the sessions' deadlines to arrived + TTL; it never shortens one. The caller
// may respond only after a quorum check that begins later. ok is false if the lessor is not
// serving term.
func (l *lessor) renew(term uint64, ids []string, arrived time.Duration, out []renewalStatus) (_ []renewalStatus, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.term != term || term == 0 {
		return nil, false
	}
	var view *fsm.View
	for _, id := range ids {
		d := l.sessions[id]
		if d == nil {
			if view == nil {
				view = l.machine.View()
			}
			s, live := view.Session(id)
			if !live {
				out = append(out, unknown)
				continue
			}
			d = l.addSession(s, arrived)
		}
		if d.proposed {
			out = append(out, expiring)
			continue
		}
		d.at = max(d.at, arrived-l.paused+d.ttl)
		out = append(out, renewed)
	}
	return out, true
}

// addSession gives a new session a full TTL from now. l.mu must be held.
func (l *lessor) addSession(s *fsm.Session, now time.Duration) *deadline {
	if d := l.sessions[s.ID]; d != nil {
		return d
	}
	d := &deadline{timerName: timerName{kind: sessionTimer, name: s.ID}, ttl: s.TTL, owner: cmp.Or(s.InstanceID, s.Name, "unnamed client")}
	l.sessions[s.ID] = d
	l.push(d, now-l.paused+s.TTL)
	return d
}

// addTimer starts a timer that expires after d. An existing timer is kept, because both
// applied and begin may find the same one. l.mu must be held.
func (l *lessor) addTimer(name timerName, now, d time.Duration) {
	if l.timers[name] != nil {
		return
	}
	t := &deadline{timerName: name}
	l.timers[name] = t
	l.push(t, now-l.paused+d)
}

func (l *lessor) push(d *deadline, at time.Duration) {
	d.at, d.queued = at, at
	heap.Push(&l.queue, d)
	if l.queue[0] == d {
		syncutil.Notify(l.wake)
	}
}

// serve commits expiries for one term. It must be called after the term's barrier is applied,
// and returns when ctx is done.
func (l *lessor) serve(ctx context.Context, term uint64) error {
	l.begin(term)
	defer l.end()

	timer := l.clock.NewTimer()
	defer timer.Stop()
	var (
		inFlight []*deadline // the expiries being proposed
		done     = make(chan commitResult, 1)
		retryAt  time.Duration // earliest next attempt after a failed proposal
		wg       sync.WaitGroup
	)
	defer wg.Wait()
	for {
		now := l.clock.Boot()
		l.compensatePause(now)
		if inFlight == nil && now >= retryAt {
			var ops []fsm.Op
			if inFlight, ops = l.takeExpired(now, term); inFlight != nil {
				wg.Go(func() {
					results, err := l.commit(ctx, term, ops...)
					done <- commitResult{results, err}
				})
			}
		}
		next := min(l.next(inFlight != nil), now+syncutil.UntilTick(lessorCheckInterval))
		if next < retryAt {
			next = min(retryAt, now+lessorCheckInterval)
		}
		timer.SetAt(next)
		select {
		case <-timer.C():
		case <-l.wake:
		case got := <-done:
			if !l.handleCommit(inFlight, got) {
				retryAt = l.clock.Boot() + protocol.LeaderRetry
			}
			inFlight = nil
		case <-ctx.Done():
			return nil
		}
	}
}

type commitResult struct {
	results []*fsm.Result
	err     error
}

// begin starts the timer of every session, revoke, lock delay and mark in full. The previous
// leader's deadlines are unknown, and a holder that it has just confirmed may trust its
// session for that long.
func (l *lessor) begin(term uint64) {
	l.mu.Lock()
	l.term, l.paused = term, 0
	l.sessions, l.timers, l.queue = map[string]*deadline{}, map[timerName]*deadline{}, nil
	l.lastCheck = l.clock.Boot()
	l.mu.Unlock()
	l.began.Send()
	// From here on, applied adds new timers. The scan below adds the existing ones.
	view := l.machine.View()
	now := l.clock.Boot()
	if bar := view.Cluster().GrantBar; bar > 0 {
		l.mu.Lock()
		l.addTimer(timerName{kind: grantBarTimer}, now, bar)
		l.mu.Unlock()
	}
	for s := range view.Sessions() {
		l.mu.Lock()
		l.addSession(s, now)
		l.addMarks(s, now)
		l.mu.Unlock()
	}
	for m := range view.PendingMarks() {
		l.mu.Lock()
		l.addWorkloadMark(m, now)
		l.mu.Unlock()
	}
	for lease := range view.PendingLeases() {
		l.mu.Lock()
		l.addLease(view, lease, now)
		if lease.HoldLeft() > 0 {
			l.trackHolds(lease.Key)
		}
		l.mu.Unlock()
	}
}

func (l *lessor) restartGrantBar() {
	bar := l.machine.View().Cluster().GrantBar
	l.mu.Lock()
	defer l.mu.Unlock()
	if d := l.timers[timerName{kind: grantBarTimer}]; d != nil {
		d.at = max(d.at, l.clock.Boot()-l.paused+bar)
	}
}

func (l *lessor) end() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.term = 0
	l.sessions, l.timers, l.queue = nil, nil, nil
}

// addLease starts the timer of a revoke or a lock delay. l.mu must be held.
func (l *lessor) addLease(view *fsm.View, lease *fsm.Lease, now time.Duration) {
	switch lease.State {
	case fsm.Revoked:
		// Wait one TTL of the holder's session. No response from before the revoke keeps the
		// lease valid for longer, and no later response counts until the holder has applied
		// the revoke.
		if s, ok := view.Session(lease.SessionID); ok {
			l.addTimer(timerName{revokeTimer, lease.Key, lease.Token}, now, s.TTL)
		}
	case fsm.Barred:
		if lease.LockDelay == 0 {
			return // barred by a minimum hold alone
		}
		// After a recovery, the delay starts when the previous holder's session has expired.
		l.addTimer(timerName{barTimer, lease.Key, lease.Token}, now, view.Cluster().GrantBar+lease.LockDelay)
	}
}

// applied starts the timers that an entry calls for. It is called on the apply goroutine.
func (l *lessor) applied(o *fsm.Outcome) {
	setsMarks := len(o.Marked) > 0 || len(o.MarkedWorkloads) > 0
	if len(o.Events) == 0 && !setsMarks && len(o.Holds) == 0 {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(o.Holds) > 0 {
		l.trackHolds(o.Holds...)
	}
	if l.term == 0 {
		return
	}
	var (
		view   *fsm.View
		now    time.Duration
		opened bool
	)
	for _, e := range o.Events {
		switch e.Type {
		case fsm.EventSessionOpened, fsm.EventLeaseRevoked, fsm.EventLeaseEnded:
		default:
			continue
		}
		if e.Type == fsm.EventLeaseEnded && e.EndReason != fsm.EndExpired && e.EndReason != fsm.EndRevoked {
			continue // no lock delay
		}
		if view == nil {
			view, now = l.machine.View(), l.clock.Boot()
		}
		switch e.Type {
		case fsm.EventSessionOpened:
			opened = true
		case fsm.EventLeaseRevoked, fsm.EventLeaseEnded:
			if lease, ok := view.Lease(e.Key); ok {
				l.addLease(view, lease, now)
			}
		}
	}
	for _, id := range o.Marked {
		if view == nil {
			view, now = l.machine.View(), l.clock.Boot()
		}
		if s, ok := view.Instance(id); ok {
			l.addMarks(s, now)
		}
	}
	for _, m := range o.MarkedWorkloads {
		l.addWorkloadMark(m, l.clock.Boot())
	}
	if !opened {
		return
	}
	// Session IDs are secret, so they appear only in results, not in events.
	for _, p := range o.Proposals {
		for _, r := range p.Results {
			if r.GetSessionId() == "" {
				continue
			}
			if s, ok := view.Session(r.SessionId); ok {
				l.addSession(s, now)
			}
		}
	}
}

// compensatePause postpones all deadlines by the time for which this process was paused
// (stopped, suspended or starved). Keep-alives that arrived meanwhile are still in its
// sockets, and no session may expire because of that.
func (l *lessor) compensatePause(now time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	// A busy process is late for every check. If that counted, no session would ever expire.
	if pause := now - l.lastCheck; pause > l.latency.Stretch(lessorCheckInterval+lessorSlack) {
		l.paused += pause
		l.log.Warn("leader was paused; extending all session deadlines by the pause", "for", pause)
	}
	l.lastCheck = now
}

// next returns the boot instant at which a deadline may be due. While a proposal is in flight
// (busy), it returns the next clock check instead.
func (l *lessor) next(busy bool) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if busy || len(l.queue) == 0 {
		return l.lastCheck + lessorCheckInterval
	}
	return l.queue[0].queued + l.paused
}

// takeExpired is where the leader expires a session. It removes the deadlines that have passed
// from the queue, marks them as proposed, and returns them with the commands to commit.
func (l *lessor) takeExpired(now time.Duration, term uint64) (due []*deadline, ops []fsm.Op) {
	l.mu.Lock()
	defer l.mu.Unlock()
	var view *fsm.View
	for len(l.queue) > 0 && len(due) < maxExpiryBatch {
		d := l.queue[0]
		if d.queued > now-l.paused {
			break
		}
		if d.at > d.queued && !d.proposed { // renewed since it was queued
			d.queued = d.at
			heap.Fix(&l.queue, 0)
			continue
		}
		heap.Pop(&l.queue)
		if view == nil {
			view = l.machine.View()
		}
		op := l.expiryCommand(view, d, term)
		if op == nil {
			l.forget(d)
			continue
		}
		d.proposed = true
		due, ops = append(due, d), append(ops, op)
	}
	return due, ops
}

// expiryCommand returns the command that expires d, or nil if its subject is already gone. The
// command carries the term of the decision, and fsm refuses it in any other term: an entry
// left over from an earlier term must not expire something that another leader has since
// renewed.
func (l *lessor) expiryCommand(view *fsm.View, d *deadline, term uint64) fsm.Op {
	switch d.kind {
	case sessionTimer:
		if _, ok := view.Session(d.name); ok {
			return &fsm.ExpireSession{SessionId: d.name, Term: term}
		}
	case revokeTimer:
		if x, ok := view.Lease(d.name); ok && x.State == fsm.Revoked && x.Token == d.number {
			return &fsm.FreeRevoked{Key: d.name, Token: d.number, Term: term}
		}
	case barTimer:
		if x, ok := view.Lease(d.name); ok && x.State == fsm.Barred && x.Token == d.number {
			return &fsm.LiftBar{Key: d.name, Token: d.number, Term: term}
		}
	case drainTimer:
		if s, ok := view.Instance(d.name); ok && s.Drain != nil && s.Drain.Revision == d.number {
			return &fsm.MarkInstance{InstanceId: d.name, Mark: fsm.MarkUndrain, MarkedRevision: d.number, Term: term, Reason: "expired"}
		}
	case cordonTimer:
		if s, ok := view.Instance(d.name); ok && s.Cordon != nil && s.Cordon.Revision == d.number {
			return &fsm.MarkInstance{InstanceId: d.name, Mark: fsm.MarkUncordon, MarkedRevision: d.number, Term: term, Reason: "expired"}
		}
	case grantBarTimer:
		return &fsm.ResumeGrants{Term: term}
	case pinTimer, pauseTimer:
		return workloadExpiryCommand(view, d, term)
	case holdTimer:
		return l.holdCommand(view, d, term)
	}
	return nil
}

// forget removes d from its map. l.mu must be held.
func (l *lessor) forget(d *deadline) {
	if d.kind == sessionTimer {
		delete(l.sessions, d.name)
	} else {
		delete(l.timers, d.timerName)
	}
}

// handleCommit processes the result of a proposal and reports whether it succeeded. After an
// error the expiries stay decided, and are proposed again until they are applied or the term
// ends.
func (l *lessor) handleCommit(inFlight []*deadline, got commitResult) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.term == 0 {
		return true
	}
	if got.err == nil {
		for i, d := range inFlight {
			if d.kind == sessionTimer && got.results[i].GetCode() == 0 {
				l.log.Info("session expired", "whose", d.owner, "ttl", d.ttl)
			}
			if d.kind == grantBarTimer && got.results[i].GetCode() == 0 {
				l.log.Info("granting leases again: the wait for former holders is over")
			}
			l.forget(d)
			if d.kind == holdTimer && got.results[i].GetCode() == 0 {
				l.trackHolds(d.name) // starts the next timer
			}
		}
		return true
	}
	l.log.Debug("committing expiries failed; retrying", "count", len(inFlight), "error", got.err)
	for _, d := range inFlight {
		d.queued = d.at
		heap.Push(&l.queue, d)
	}
	return false
}
