package lease

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/clock"
	"github.com/miwnode/miwnode/internal/lease/downtime"
	"github.com/miwnode/miwnode/internal/lease/overlap"
	"github.com/miwnode/miwnode/internal/lease/propose"
	"github.com/miwnode/miwnode/internal/lease/protocol"
)

// RunRegistry tracks, for each key, the holders in this process that wait for or hold its
// lease, and the run that has not yet returned. A key has one run in the process, across
// sessions: if a lease is lost and acquired again, the new run waits for the old one to
// return.
//
// The registry also decides when the node gives up a valid grant or session. It does so under the
// lock that Begin takes, so that no run is outstanding then and none begins afterwards.
type RunRegistry struct {
	holder   *Holder
	self     protocol.Self
	propose  propose.Func
	machine  *fsm.Machine
	clock    clock.Clock
	log      *slog.Logger
	wake     chan struct{}
	observe  protocol.Observer
	reporter *overlap.Reporter
	downtime *downtime.Recorder
	// lockSessions has the IDs of the open lock sessions as keys.
	lockSessions sync.Map

	mu        sync.Mutex
	claims    map[claim]int             // calls of Claim that have not been dropped
	taken     map[string]*Run           // the outstanding runs, by key
	stuck     map[string]bool           // keys of the runs that are stuck
	last      uint64                    // the last run ID issued
	unclaimed map[string]unclaimedGrant // by key
	releasing *releaseAttempt           // the latest release of an unclaimed grant, or nil
	empty     chan struct{}             // closed while no run is outstanding
	closed    bool                      // no run may begin
}

func newRunRegistry(cfg protocol.Config, h *Holder) *RunRegistry {
	r := &RunRegistry{
		holder:    h,
		self:      cfg.Self,
		propose:   h.propose,
		machine:   cfg.Machine,
		clock:     cfg.Clock,
		log:       cfg.Log,
		wake:      make(chan struct{}, 1),
		observe:   cfg.Observe,
		claims:    map[claim]int{},
		taken:     map[string]*Run{},
		stuck:     map[string]bool{},
		unclaimed: map[string]unclaimedGrant{},
		empty:     make(chan struct{}),
	}
	close(r.empty)
	return r
}

// begin implements Session.Begin.
func (r *RunRegistry) begin(ctx context.Context, s *Session, key string, token uint64) (*Run, error) {
	if delay := r.holder.hooks.BeforeBegin; delay != nil {
		delay()
	}
	for ctx.Err() == nil {
		x, wait, err := r.tryBegin(s, key, token)
		if wait == nil {
			if o := r.holder.observer(); o != nil && x != nil {
				o.Began(x)
			}
			return x, err
		}
		select {
		case <-wait:
		case <-ctx.Done():
		}
	}
	return nil, context.Cause(ctx)
}

// tryBegin returns one of a new run, the reason why there will be none, and a channel that is closed
// when it is worth another try.
func (r *RunRegistry) tryBegin(s *Session, key string, token uint64) (x *Run, wait <-chan struct{}, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if old := r.taken[key]; old != nil {
		return nil, old.free, nil
	}
	if p := r.releasing; p != nil && p.lease.Token == token && p.lease.Key == key {
		if !syncutil.IsClosed(p.done) {
			return nil, p.done, nil
		}
		if r.isCurrent(p.lease) {
			return nil, nil, fsm.Errorf(fsm.CodeClosing, "the node stopped while it was releasing the lease")
		}
	}
	if r.closed {
		return nil, nil, fsm.Errorf(fsm.CodeClosing, "the node is closing its session and starts no more work")
	}
	if len(r.taken) == 0 {
		r.empty = make(chan struct{})
	}
	r.last++
	x = &Run{Key: key, Token: token, Session: s, registry: r, id: r.last, began: r.clock.Boot(), free: make(chan struct{})}
	r.taken[key] = x
	s.runs++
	return x, nil, nil
}

// remove frees the key of an outstanding run. r.mu must be held.
func (r *RunRegistry) remove(x *Run) {
	delete(r.taken, x.Key)
	delete(r.stuck, x.Key)
	x.Session.runs--
	close(x.free)
	if len(r.taken) == 0 {
		close(r.empty)
	}
	if lease, ok := r.machine.View().Lease(x.Key); ok {
		r.trackIfUnclaimed(lease)
	}
}

// StuckKeys returns the keys of the runs that are stuck.
func (r *RunRegistry) StuckKeys() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Collect(maps.Keys(r.stuck))
}

// Idle returns a channel that is closed once no run is outstanding.
func (r *RunRegistry) Idle() <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.empty
}

// closeIfIdle makes Begin refuse all further runs, unless one is outstanding. It reports whether
// it did.
func (r *RunRegistry) closeIfIdle() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	idle := len(r.taken) == 0
	r.closed = r.closed || idle
	return idle
}

// close makes Begin refuse all further runs.
func (r *RunRegistry) close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.closed = true
}

// outstanding counts the runs of the session.
func (r *RunRegistry) outstanding(s *Session) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return s.runs
}

// List returns the outstanding runs, oldest first.
func (r *RunRegistry) List() []RunStatus {
	now := r.clock.Boot()
	r.mu.Lock()
	defer r.mu.Unlock()
	all := make([]RunStatus, 0, len(r.taken))
	for _, x := range r.taken {
		all = append(all, x.status(now))
	}
	slices.SortFunc(all, func(a, b RunStatus) int { return cmp.Compare(a.ID, b.ID) })
	return all
}

// Claims returns the number of local holders that wait for or hold a key.
func (r *RunRegistry) Claims() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.claims)
}
