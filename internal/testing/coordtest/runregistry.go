package coordtest

import (
	"context"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// unclaimedFor is how long a grant may stay unclaimed before it is released.
const unclaimedFor = time.Second

// claimKey has the key that the holder asked for, which for a slot is not that of its lease.
type claimKey struct{ key, holder string }

// runRegistry holds the claims and runs of one process.
type runRegistry struct {
	mu        sync.Mutex
	claims    map[claimKey]int
	runs      map[uint64]*Run
	busy      map[string]uint64 // the outstanding run of each key
	session   map[uint64]string // of each run's grant; "" if the replica does not have the grant
	releasing map[uint64]bool   // tokens of the unclaimed grants that are being released
	closed    bool              // no run may begin
	last      uint64
	changed   chan struct{} // closed and replaced at each change
}

func (s *runRegistry) init() {
	s.claims, s.runs, s.busy = make(map[claimKey]int), make(map[uint64]*Run), make(map[string]uint64)
	s.session, s.releasing = make(map[uint64]string), make(map[uint64]bool)
	s.changed = make(chan struct{})
}

func (s *runRegistry) notify() {
	close(s.changed)
	s.changed = make(chan struct{})
}

// Claim registers a local holder that waits for or holds the key.
func (i *Instance) Claim(key, holder string) (drop func()) {
	k := claimKey{key, holder}
	s := &i.runs
	s.mu.Lock()
	s.claims[k]++
	s.mu.Unlock()
	return sync.OnceFunc(func() {
		s.mu.Lock()
		if s.claims[k]--; s.claims[k] == 0 {
			delete(s.claims, k)
		}
		s.mu.Unlock()
		i.releaseUnclaimed(k)
	})
}

// onApplied follows the session in the replica and looks for unclaimed grants. World.mu is held.
func (i *Instance) onApplied(out *fsm.Outcome) {
	i.sessions.observe(i.View(), i.InstanceID())
	for _, e := range out.Events {
		if e.Type == fsm.EventLeaseGranted && e.Who.InstanceID == i.InstanceID() {
			if l, ok := i.machine.View().Lease(e.Key); ok {
				i.releaseUnclaimedLocked(claimKey{l.RequestedKey(), l.Holder})
			}
		}
	}
}

func (i *Instance) releaseUnclaimed(k claimKey) {
	i.w.mu.Lock()
	defer i.w.mu.Unlock()
	i.releaseUnclaimedLocked(k)
}

// releaseUnclaimedLocked releases the grants to k, of the key or of its slots, that are still
// unclaimed after a second. World.mu is held.
func (i *Instance) releaseUnclaimedLocked(k claimKey) {
	for l := range i.machine.View().LeasesOf(k.key) {
		i.releaseLater(k, l)
	}
}

func (i *Instance) releaseLater(k claimKey, granted *fsm.Lease) {
	if granted.Holder != k.holder || granted.Who.InstanceID != i.InstanceID() || i.runs.claimed(granted) || i.w.closed || i.life.Err() != nil {
		return
	}
	var t *time.Timer
	t = time.AfterFunc(unclaimedFor, func() {
		i.w.mu.Lock()
		delete(i.w.timers, t)
		i.w.mu.Unlock()
		i.release(granted)
	})
	i.w.timers[t] = struct{}{}
}

// release releases the grant unless it is claimed. A command that fails may still be applied, so
// release retries, and Begin waits, until the replica shows that the grant has ended.
func (i *Instance) release(granted *fsm.Lease) {
	s := &i.runs
	s.mu.Lock()
	if s.claimedLocked(granted) || s.releasing[granted.Token] {
		s.mu.Unlock()
		return
	}
	s.releasing[granted.Token] = true
	s.mu.Unlock()

	current := func() bool {
		l, ok := i.View().Lease(granted.Key)
		return ok && l.Token == granted.Token && l.State != fsm.Barred
	}
	for current() {
		ctx, cancel := context.WithTimeout(i.life, i.w.timing.Renew)
		_, _ = i.Submit(ctx, &fsm.Release{Key: granted.Key, Token: granted.Token, SessionId: granted.SessionID})
		cancel()
		if current() && syncutil.Sleep(i.life, unclaimedFor) != nil {
			return
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.releasing, granted.Token)
	s.notify()
}

// claimed reports whether a grant has a claim or an outstanding run.
func (s *runRegistry) claimed(l *fsm.Lease) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.claimedLocked(l)
}

func (s *runRegistry) claimedLocked(l *fsm.Lease) bool {
	r := s.runs[s.busy[l.Key]]
	return s.claims[claimKey{l.RequestedKey(), l.Holder}] > 0 || r != nil && r.Token == l.Token
}

// Begin waits until the key has no outstanding run in this process and the grant is not being
// released, then registers a run. It returns fsm.ErrClosing once a leaving instance has become idle.
func (i *Instance) Begin(ctx context.Context, key string, token uint64) (uint64, error) {
	s := &i.runs
	for {
		s.mu.Lock()
		changed := s.changed
		if ctx.Err() == nil && s.busy[key] == 0 && !s.releasing[token] {
			if s.closed {
				s.mu.Unlock()
				return 0, fsm.Errorf(fsm.CodeClosing, "the node is closing its session and starts no more work")
			}
			s.last++
			s.busy[key] = s.last
			s.runs[s.last] = &Run{ID: s.last, Key: key, Token: token}
			run := s.last
			if l, ok := i.View().Lease(key); ok && l.Token == token {
				s.session[run] = l.SessionID
			}
			s.mu.Unlock()
			return run, nil
		}
		s.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
			return 0, context.Cause(ctx)
		}
	}
}

// Started records that the run's work has begun.
func (i *Instance) Started(run uint64) { i.runs.update(run, func(r *Run) { r.Working = true }) }

// Finished records that the run's work is over.
func (i *Instance) Finished(run uint64) { i.runs.update(run, func(r *Run) { r.Working = false }) }

// Stopping records that the run was asked to stop.
func (i *Instance) Stopping(run uint64) { i.runs.update(run, func(r *Run) { r.Stopping = true }) }

// Stuck records that the run did not return in time.
func (i *Instance) Stuck(run uint64, stack string) {
	i.runs.update(run, func(r *Run) { r.Stuck, r.Stack = true, stack })
}

func (s *runRegistry) update(run uint64, change func(*Run)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if r := s.runs[run]; r != nil {
		change(r)
	}
}

// Returned records that the run has returned, which frees its key in this process.
func (i *Instance) Returned(run uint64) {
	s := &i.runs
	s.mu.Lock()
	r := s.runs[run]
	if r == nil {
		s.mu.Unlock()
		return
	}
	delete(s.runs, run)
	delete(s.session, run)
	delete(s.busy, r.Key)
	s.notify()
	s.mu.Unlock()
	if l, ok := i.View().Lease(r.Key); ok && l.Token == r.Token {
		i.releaseUnclaimed(claimKey{l.RequestedKey(), l.Holder})
	}
}

// Runs lists the outstanding runs.
func (i *Instance) Runs() []Run {
	s := &i.runs
	s.mu.Lock()
	defer s.mu.Unlock()
	var all []Run
	for n := range s.last {
		if r := s.runs[n+1]; r != nil {
			all = append(all, *r)
		}
	}
	return all
}

// Claims returns the number of claimed (key, holder) pairs.
func (i *Instance) Claims() int {
	s := &i.runs
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.claims)
}

// inUse reports whether a run is outstanding under the session, or under an unknown one.
// changed is closed when that may have changed.
func (s *runRegistry) inUse(session string) (used bool, changed <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for run := range s.runs {
		if id := s.session[run]; id == session || id == "" {
			return true, s.changed
		}
	}
	return false, s.changed
}

// closeWhenIdle waits until no run is outstanding, and makes Begin refuse further runs.
func (s *runRegistry) closeWhenIdle(ctx context.Context) {
	for {
		s.mu.Lock()
		changed, idle := s.changed, len(s.runs) == 0
		s.closed = idle
		s.mu.Unlock()
		if idle {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}
