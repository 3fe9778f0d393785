package reconcile

import (
	"context"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/node/internal/cluster/discovery"
	"github.com/miwnode/miwnode/node/internal/cluster/voters"
	"github.com/miwnode/miwnode/node/internal/core"
	"github.com/miwnode/miwnode/node/internal/health"
)

// Reconciler applies the voter rules while the node leads. It is safe for concurrent use.
type Reconciler struct {
	*core.Core
	discovery *discovery.Members
	health    *health.Monitor
	callbacks Callbacks

	// changeLock is held by the leader while it changes the members or raises the state
	// version, because each depends on the other.
	changeLock *semaphore.Weighted
	current    atomic.Pointer[termState] // nil unless this node leads
}

// Callbacks are the calls from a Reconciler to later components.
type Callbacks struct {
	// WakeRecovery tells automatic recovery that the members have changed.
	WakeRecovery func()
}

// New returns a Reconciler. The caller runs it during each term of leadership.
func New(c *core.Core, members *discovery.Members, monitor *health.Monitor, callbacks Callbacks) *Reconciler {
	return &Reconciler{Core: c, discovery: members, health: monitor, callbacks: callbacks, changeLock: semaphore.NewWeighted(1)}
}

// Run is the leader task that moves the raft configuration toward the voter plan.
func (r *Reconciler) Run(ctx context.Context, term uint64) error {
	t := &termState{r: r, term: term, wake: make(chan struct{}, 1), records: make(map[string]*memberRecord), outages: voters.Outages{}}
	r.current.Store(t)
	defer r.current.Store(nil)
	for {
		changed := r.discovery.Changed()
		if r.changeLock.Acquire(ctx, 1) != nil {
			return nil
		}
		wait := t.step(ctx)
		r.changeLock.Release(1)
		select {
		case <-time.After(wait):
		case <-t.wake:
		case <-changed:
		case <-ctx.Done():
			return nil
		}
	}
}

// RecordChange logs a change that has committed and adds it to the history.
func (r *Reconciler) RecordChange(ctx context.Context, c voters.Change) error {
	r.Log.Info("member "+voters.ChangeNames[c.Kind], "member", c.ID, "why", c.Reason)
	return r.Record(ctx, c.Op())
}

// AsLeader calls f while no membership change is in progress or can begin, if this node is the leader.
func (r *Reconciler) AsLeader(ctx context.Context, f func() error) error {
	return r.withTerm(ctx, func(*termState) error { return f() })
}

// Admit is like AsLeader, for a request to join. It calls add with the current term if this node
// may add a member.
func (r *Reconciler) Admit(ctx context.Context, add func(term uint64) error) error {
	if err := r.changeLock.Acquire(ctx, 1); err != nil {
		return busyError(err)
	}
	defer r.changeLock.Release(1)
	term, leads := r.Raft.Serving()
	if t := r.current.Load(); !leads || t != nil && t.record(r.Ident.ID).exited {
		// A leader that is about to exit admits no node: if it is the last voter, the new node
		// would belong to a cluster that can never elect another leader.
		return fsm.Errorf(fsm.CodeNoQuorum, "node %s is no longer the leader", r.Ident.ID)
	}
	return add(term)
}

// withTerm calls f on the leader, between two membership changes.
func (r *Reconciler) withTerm(ctx context.Context, f func(*termState) error) error {
	if err := r.changeLock.Acquire(ctx, 1); err != nil {
		return busyError(err)
	}
	defer r.changeLock.Release(1)
	t := r.current.Load()
	if t == nil {
		return protocol.NotLeaderError()
	}
	return f(t)
}

func busyError(cause error) error {
	return fsm.Errorf(fsm.CodeNotReady, "another membership change is in progress: %v", cause)
}

// awaitMembers serves a member's request on the leader. It calls begin once, and
// then decide until that returns true or FailAfter has passed.
func (r *Reconciler) awaitMembers(ctx context.Context, begin func(*termState) error, decide func(*termState, voters.Cluster) bool) error {
	err := r.withTerm(ctx, begin)
	for began, limit := time.Now(), r.FailAfter(); err == nil; {
		done := false
		err = r.withTerm(ctx, func(t *termState) error {
			s, err := t.observe(ctx)
			done = err == nil && decide(t, s)
			syncutil.Notify(t.wake)
			return err
		})
		if err != nil || done || time.Since(began) > limit {
			break
		}
		// Most waits are short. A long one is for a timeout or a slow member, and needs fewer checks.
		err = syncutil.Sleep(ctx, min(max(core.ShortPollInterval, time.Since(began)/8), core.PollInterval))
	}
	return err
}
