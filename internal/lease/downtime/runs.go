package downtime

import (
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
)

// maxIdle limits the idle grants that an activity lists.
const maxIdle = 64

// grant spans this node's runs under one grant, on the boot clock.
type grant struct {
	key      string
	started  time.Duration // of the first run
	stopped  time.Duration // of the last run, while the grant is idle
	bound    bool          // the run was last known to run at stopped
	spawned  bool          // started is the start of a command, or will be
	spawning bool
}

// Started records that work starts under the grant.
func (r *Recorder) Started(key string, token uint64) { r.StartedAt(key, token, r.clock.Boot()) }

// StartedAt is Started for a caller that has just read the clock.
func (r *Recorder) StartedAt(key string, token uint64, now time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.idle, token)
	if r.grants[token] == nil && len(r.unsent) < maxPending {
		g := &grant{key: key, started: now}
		r.grants[token], r.unsent[token] = g, g
		r.notify()
	}
}

// Spawning records that the work of a run that has just started is a command, which starts when
// done is called.
func (r *Recorder) Spawning(token uint64) (done func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	g := r.unsent[token]
	if g == nil || g.spawned {
		return func() {}
	}
	g.spawned, g.spawning = true, true
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		g.started, g.spawning = r.clock.Boot(), false
		r.notify()
	}
}

// Stopped records that the work under the grant has stopped, unless it was idle already. known
// is false if it stopped at some earlier time.
func (r *Recorder) Stopped(token uint64, known bool) {
	if known {
		r.StoppedAt(token, r.clock.Boot(), r.paused())
	} else {
		r.stopped(token, 0, false)
	}
}

// StoppedAt is Stopped for a caller that has just read the clock and how long this process was
// paused.
func (r *Recorder) StoppedAt(token uint64, now, pausedFor time.Duration) {
	r.stopped(token, now, pausedFor == 0) // the guard stops commands while this process is paused
}

func (r *Recorder) stopped(token uint64, now time.Duration, known bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	g := r.grants[token]
	if g == nil || r.idle[token] != nil {
		return
	}
	if g.stopped, g.bound = now, !known; g.bound {
		g.stopped = r.alive
	}
	r.idle[token] = g
	r.notify()
}

// ownActivity returns this node's activity, or nil if it has no work. r.mu must be held.
func (r *Recorder) ownActivity() *nodepb.Activity {
	if len(r.grants) == 0 {
		return nil
	}
	a, at := &nodepb.Activity{Holder: r.self.InstanceID, Revision: r.machine.View().Revision()}, r.alive
	for token, g := range r.idle {
		if len(a.Idle) < maxIdle {
			a.Idle = append(a.Idle, &nodepb.IdleGrant{Token: token, IdleNs: int64(max(0, r.alive-g.stopped))})
		} else {
			at = min(at, g.stopped)
		}
	}
	a.At = r.shared.before(at)
	return a
}

// dueRuns returns the starts that are not committed, and the stops under grants that have ended
// or, if final is set, under all. r.mu must be held.
func (r *Recorder) dueRuns(view *fsm.View, final bool) (due []*fsmpb.GrantRuns) {
	if !r.shared.synced && !final {
		return nil
	}
	report := func(token uint64, g *grant, stop bool) {
		times := &fsmpb.RunTimes{Started: r.shared.start(g.started)}
		switch {
		case stop && g.bound:
			times.Stopped, times.Bound = r.shared.before(g.stopped), true
		case stop:
			times.Stopped = r.shared.stop(g.stopped)
		}
		due = append(due, &fsmpb.GrantRuns{Key: g.key, Token: token, Times: times})
	}
	over := func(token uint64, g *grant) bool { return r.idle[token] != nil && (final || ended(view, g.key, token)) }
	for token, g := range r.idle {
		if over(token, g) {
			report(token, g, true)
		}
	}
	now := r.clock.Boot()
	for token, g := range r.unsent {
		switch {
		case g.spawning, over(token, g):
		case !g.spawned && now-g.started < batchDelay/2: // it may be about to spawn a command
			r.notify()
		default:
			report(token, g, false)
		}
	}
	return due
}

// committed forgets what dueRuns returned. r.mu must be held.
func (r *Recorder) committed(reports []*fsmpb.GrantRuns) {
	for _, g := range reports {
		delete(r.unsent, g.Token)
		if g.Times.Stopped != nil {
			r.forget(g.Token)
		}
	}
}

func (r *Recorder) forget(token uint64) {
	delete(r.grants, token)
	delete(r.unsent, token)
	delete(r.idle, token)
}

func ended(view *fsm.View, key string, token uint64) bool {
	l, ok := view.Lease(key)
	return !ok || l.Token != token || l.State == fsm.Barred
}
