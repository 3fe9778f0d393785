package lease

import (
	"context"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
)

const (
	// unclaimedAfter is how long a grant may go unclaimed before it is released.
	unclaimedAfter = time.Second
	// sweepEvery is how often all of this node's leases are checked against the claims. Grants
	// that arrive in a snapshot produce no events.
	sweepEvery = 30 * time.Second
)

// claim names a local holder of a key.
type claim struct{ key, holder string }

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

// Claim records that a local holder waits for or holds key, until drop is called. The node releases
// a grant that stays unclaimed for a second.
func (r *RunRegistry) Claim(key, holder string) (drop func()) {
	if delay := r.holder.hooks.BeforeClaim; delay != nil {
		delay()
	}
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
	return run == nil || run.Token != lease.Token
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
		lost := r.holder.SessionByID(lease.SessionID).ending.Err() != nil // the next owner of a singleton depends on this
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
