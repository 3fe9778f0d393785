package lease

import (
	"cmp"
	"sync"
	"time"
)

// Run is work under one grant, from [Session.Begin] to [Run.Returned]. It is safe for concurrent use.
// After Returned, its methods have no effect.
type Run struct {
	Key     string
	Token   uint64
	Session *Session

	registry *RunRegistry
	id       uint64
	began    time.Duration
	free     chan struct{} // closed by Returned

	// RunRegistry.mu guards these.
	stopping time.Duration // when it was asked to stop; 0 until then
	stuck    time.Duration // when it was first found stuck; 0 until then
	stack    string        // where it is stuck
	rests    bool          // see Rest
}

// RunStatus is a snapshot of a Run. node.Run describes the fields.
type RunStatus struct {
	ID          uint64
	Key         string
	Token       uint64
	Age         time.Duration
	StoppingFor time.Duration
	StuckFor    time.Duration
	Stack       string
}

// Observer follows the work of a simulated process. No lock of the Holder is held during its calls.
type Observer interface {
	Began(*Run)
	Started(*Run)
	Finished(*Run)
	Stuck(r *Run, status RunStatus)
	// SessionEnded is called before the session's work is stopped by force. It returns false to prevent
	// that, because the process counts as dead.
	SessionEnded(*Session) (alive bool)
}

// update calls change with the registry's lock held, and returns true, unless the run has returned.
func (x *Run) update(change func(r *RunRegistry)) bool {
	r := x.registry
	r.mu.Lock()
	defer r.mu.Unlock()
	outstanding := r.taken[x.Key] == x
	if outstanding {
		change(r)
	}
	return outstanding
}

// Started records that the work starts now. The work may act only between Started and Finished.
func (x *Run) Started() {
	started := x.update(func(r *RunRegistry) {
		now := r.reporter.Started(x.id, x.Key, x.Token)
		r.downtime.StartedAt(x.Key, x.Token, now)
	})
	if o := x.registry.holder.observer(); o != nil && started {
		o.Started(x)
	}
}

// Rest records that the run has succeeded, and that its holder waits until the next one is due. The
// time until done is called is not downtime. Call Rest before Finished.
func (x *Run) Rest() (done func()) {
	done = func() {}
	x.update(func(r *RunRegistry) {
		x.rests = true
		unwatch := r.reporter.Rest(x.id)
		done = sync.OnceFunc(func() {
			r.downtime.Stopped(x.Token, true)
			unwatch()
		})
	})
	return done
}

// Finished records that the work has stopped. Call it before the lease is released, so that no other
// run can have started yet.
func (x *Run) Finished() {
	now, pausedFor := x.registry.reporter.Finished(x.id)
	finished := x.update(func(r *RunRegistry) {
		if !x.rests {
			r.downtime.StoppedAt(x.Token, now, pausedFor)
		}
	})
	if o := x.registry.holder.observer(); o != nil && finished {
		o.Finished(x)
	}
}

// Stopping records that the work was asked to stop.
func (x *Run) Stopping() {
	x.update(func(r *RunRegistry) { x.stopping = cmp.Or(x.stopping, r.clock.Boot()) })
}

// Stuck records and logs that the work has not returned in time. stack shows where it is blocked.
func (x *Run) Stuck(stack string) {
	var status RunStatus
	stuck := x.update(func(r *RunRegistry) {
		now := r.clock.Boot()
		x.stuck = cmp.Or(x.stuck, now)
		x.stack = stack
		status = x.status(now)
		r.stuck[x.Key] = true
		r.log.Error("run is stuck", "key", x.Key, "token", x.Token)
	})
	if o := x.registry.holder.observer(); o != nil && stuck {
		o.Stuck(x, status)
	}
}

// Returned ends the run, which lets the next run of its key begin.
func (x *Run) Returned() {
	returned := x.update(func(r *RunRegistry) {
		r.remove(x)
		r.reporter.Dropped(x.id)
		if !x.rests {
			r.downtime.Stopped(x.Token, false)
		}
		if x.stopping != 0 {
			r.observe.RecordStop(r.clock.Boot() - x.stopping)
		}
	})
	if returned {
		x.registry.holder.runReturned()
	}
}

// status returns a snapshot. RunRegistry.mu must be held.
func (x *Run) status(now time.Duration) RunStatus {
	since := func(at time.Duration) time.Duration {
		if at == 0 {
			return 0
		}
		return max(1, now-at)
	}
	return RunStatus{
		ID: x.id, Key: x.Key, Token: x.Token, Age: now - x.began,
		StoppingFor: since(x.stopping), StuckFor: since(x.stuck), Stack: x.stack,
	}
}
