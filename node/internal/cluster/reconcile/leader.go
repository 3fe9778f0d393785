// Package reconcile carries out the plan of package voters.
package reconcile

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"golang.org/x/sync/semaphore"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/stateversion"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/base/protocol"
	"github.com/miwnode/miwnode/node/internal/cluster/discovery"
	"github.com/miwnode/miwnode/node/internal/cluster/voters"
	"github.com/miwnode/miwnode/node/internal/core"
	"github.com/miwnode/miwnode/node/internal/health"
	"github.com/miwnode/miwnode/node/nodepb"
)

// Leader is the part of a node that this package owns.
type Leader struct {
	*core.Core
	Discovery *discovery.Members
	Health    *health.Monitor
	Up        Callbacks

	// ChangeLock is held by the leader while it changes the members or raises the state
	// version, because each depends on the other.
	ChangeLock *semaphore.Weighted
	reconciler atomic.Pointer[Reconciler] // nil unless this node leads
}

// Callbacks are the calls into components above this one.
type Callbacks struct {
	WakeRecovery func()
}

const (
	learnerTimeouts = 60
)

// Reconciler applies the voter rules during one term of leadership. Its state is guarded by
// membership.changeLock.
type Reconciler struct {
	n    *Leader
	term uint64
	wake chan struct{} // one slot

	records   map[string]*memberRecord
	outages   voters.Outages
	demotions voters.DemotionTracker
	sampled   bool // sample has run in this term
	// A member is caught up if it has the older of two recent commit indexes.
	older, newer commitSample
	confirmedAt  time.Time // when the last successful confirmation of confirmSince began
}

type commitSample struct {
	index uint64
	at    time.Time
}

// memberRecord is the leader's state for one start of a member. A request or response can outlive
// its sender, and must not change the record of a later start.
type memberRecord struct {
	boot                      uint64
	unreachableSince, lagging time.Time // zero while it is reachable, or healthy
	readySince, leavingSince  time.Time
	declinedSince             time.Time
	announcedAt               time.Time // when its request last changed Departure
	asked                     bool      // it has said whether it is leaving or has a pending Once
	onceKeys                  []string
	resetsAsLearner           bool      // see stateversion.HeldBack
	skipUntil                 time.Time // it counts as unreachable, because it did not respond when asked
	askFailedSince            time.Time // the first of its consecutive failed queries
	inherited                 bool      // it has been gone since before this term
	knowsNoVote               bool      // see voters.Member
	exited                    bool      // the leader has allowed it to exit
	voters.Departure
}

// Run is the leader task that moves the raft configuration toward the voter plan.
func (n *Leader) Run(ctx context.Context, term uint64) error {
	r := &Reconciler{n: n, term: term, wake: make(chan struct{}, 1), records: make(map[string]*memberRecord), outages: voters.Outages{}}
	n.reconciler.Store(r)
	defer n.reconciler.Store(nil)
	for {
		changed := n.Discovery.Changed()
		if n.ChangeLock.Acquire(ctx, 1) != nil {
			return nil
		}
		wait := r.step(ctx)
		n.ChangeLock.Release(1)
		select {
		case <-time.After(wait):
		case <-r.wake:
		case <-changed:
		case <-ctx.Done():
			return nil
		}
	}
}

// step makes at most one change, and returns the delay before the next check.
func (r *Reconciler) step(ctx context.Context) time.Duration {
	s, err := r.observe(ctx)
	if err != nil {
		return core.ReconcileInterval
	}
	r.logOutages(s)
	if op := r.demotions.Unrecorded(s); op != nil && r.n.Record(ctx, op) == nil {
		return core.ReconcileInterval
	}
	c, ok := s.Plan()
	switch {
	case ok:
		if !r.confirmInputs(ctx, s, c) {
			return 0
		}
		if err := r.apply(ctx, c); err != nil {
			r.n.LogLimited("change", "membership change failed; retrying", "member", c.ID, "err", err)
			return core.ReconcileInterval
		}
		return 0
	case s.AwaitsLearner():
		return core.ReconcileInterval
	}
	return syncutil.UntilTick(r.n.Cfg.Timing.RaftTimeout / 2)
}

func (r *Reconciler) apply(ctx context.Context, c voters.Change) error {
	if c.Transfer {
		return r.n.Health.TransferLeadership(ctx, c.ID)
	}
	if err := r.confirmSupport(ctx, c); err != nil {
		return err
	}
	if err := r.n.Raft.Change(ctx, c); err != nil {
		return err
	}
	r.n.Discovery.Changes.Send()
	r.n.Up.WakeRecovery() // it records a new voter while the join names list it
	if err := r.n.RecordChange(ctx, c); err != nil {
		r.n.Log.Debug("membership change not recorded", "member", c.ID, "err", err)
	}
	return nil
}

// confirmSupport commits an empty entry, and waits until the members that c relies on have it. A
// member counts as reachable for a raft timeout after its last response. A configuration takes
// effect when it is appended, so one that cannot commit may keep the old voters from electing a
// leader.
func (r *Reconciler) confirmSupport(ctx context.Context, c voters.Change) error {
	err := r.n.Raft.Confirm(ctx)
	for ; err == nil; err = syncutil.Sleep(ctx, core.SettlePoll) {
		s, err := r.sample(ctx)
		if err != nil || s.Supports(c) {
			return err
		}
		if !s.Any(s.Responding) {
			return fsm.Errorf(fsm.CodeNoQuorum, "too few members have the latest entry to change the vote of node %s", c.ID)
		}
	}
	return err
}

// confirmSince commits an empty entry, unless an earlier call has begun one after t.
func (r *Reconciler) confirmSince(ctx context.Context, t time.Time) error {
	if r.confirmedAt.After(t) {
		return nil
	}
	began := time.Now()
	err := r.n.Raft.Confirm(ctx)
	if err == nil {
		r.confirmedAt = began
	}
	return err
}

// RecordChange logs a change that has committed and adds it to the history.
func (n *Leader) RecordChange(ctx context.Context, c voters.Change) error {
	n.Log.Info("member "+voters.ChangeNames[c.Kind], "member", c.ID, "why", c.Reason)
	return n.Record(ctx, c.Op())
}

// confirmInputs queries the members that the plan relies on, and reports whether it still holds.
// One that is shutting down may have notified only the previous leader.
func (r *Reconciler) confirmInputs(ctx context.Context, s voters.Cluster, c voters.Change) bool {
	if c.Kind == fsm.MemberRemoved {
		return true
	}
	// Raft hears nothing of a subscribed learner's heartbeats. It must have heard of one before it
	// counts the learner toward its quorum.
	if run := r.n.Raft.Instance.Load(); run != nil && c.Candidate != "" {
		run.Transport.Unsubscribe(c.Candidate)
	}
	wanted := s.Wanted()
	return r.ask(ctx, s.Members.Where(func(m voters.Member) bool {
		needed := m.ID == c.Candidate || m.Voter && !r.record(m.ID).asked || !m.Voter && slices.Contains(wanted, m)
		return needed && m.ID != s.Leader && m.Reachable && !m.Leaving
	})...)
}

// oncePending reports whether any of the keys has not succeeded yet. The leader decides that from its
// own view, because that of a starting member is out of date.
func oncePending(view *fsm.View, keys []string) bool {
	return slices.ContainsFunc(keys, func(key string) bool {
		c, ok := view.Checkpoint(key)
		return !ok || !c.Done || c.ByClient()
	})
}

// ask records whether the members are leaving or have a pending Once, and reports whether nothing
// has changed. A member that does not respond counts as unreachable, and in time as failed.
func (r *Reconciler) ask(ctx context.Context, members ...voters.Member) (unchanged bool) {
	timeout := r.n.RaftTimeout()
	before := maps.Clone(r.records)
	peers := syncutil.Each(members, func(m voters.Member) *nodepb.Peer { return r.n.Discovery.QueryMember(ctx, m.ID, timeout) })
	if ctx.Err() != nil {
		return false
	}
	unchanged = true
	for i, m := range members {
		rec, peer := r.record(m.ID), peers[i]
		if rec != before[m.ID] { // it has restarted meanwhile
			unchanged = false
		} else if rec.asked = peer != nil; rec.asked {
			if rec.onceKeys = peer.OnceKeys; peer.Leaving && !rec.Leaving {
				rec.Departure = voters.Departure{Leaving: true, Declined: true}
			}
			rec.resetsAsLearner, rec.askFailedSince = peer.MaxVersion < stateversion.HeldBack, time.Time{}
			unchanged = unchanged && !peer.Leaving && oncePending(r.n.View(), peer.OnceKeys) == m.OncePending
		} else {
			if m.Voter {
				rec.askFailedSince = cmp.Or(rec.askFailedSince, time.Now())
				rec.unreachableSince = rec.askFailedSince
			} else {
				r.n.LogLimited("change", "a candidate for a vote does not respond", "member", m.ID)
			}
			rec.skipUntil, unchanged = time.Now().Add(2*timeout), false
		}
	}
	return unchanged
}

// record returns the record of the member's latest start.
func (r *Reconciler) record(id string) *memberRecord {
	entry, _ := r.n.Book.Lookup(id)
	rec := r.records[id]
	if former := rec; rec == nil || rec.boot < entry.Boot {
		rec = &memberRecord{boot: entry.Boot}
		if former != nil && protocol.IsVoter(r.n.Raft.Servers(), id) { // one that keeps crashing must not hold up every change
			rec.unreachableSince, rec.lagging = former.unreachableSince, former.lagging
		}
		r.records[id] = rec
	}
	return rec
}

// observe returns the state of the members. It first queries the voters that have not reported
// since they started. An only voter looks for a learner that would succeed it.
func (r *Reconciler) observe(ctx context.Context) (voters.Cluster, error) {
	s, err := r.sample(ctx)
	if unasked := s.Members.Where(func(m voters.Member) bool {
		return m.Voter && m.ID != s.Leader && m.Reachable && !m.Leaving && !r.record(m.ID).asked
	}); len(unasked) > 0 {
		r.ask(ctx, unasked...)
		return r.sample(ctx)
	}
	if l := s.Successors(); len(l) > 0 && !slices.ContainsFunc(l, func(m voters.Member) bool { return r.record(m.ID).asked }) {
		for _, m := range l {
			if r.ask(ctx, m) {
				break
			}
		}
		return r.sample(ctx)
	}
	return s, err
}

// sample returns the state of the members under a committed configuration.
func (r *Reconciler) sample(ctx context.Context) (voters.Cluster, error) {
	n, timeout := r.n, r.n.RaftTimeout()
	if n.Raft.Changing.Load() {
		if err := n.Raft.Confirm(ctx); err != nil {
			return voters.Cluster{}, err
		}
	}
	run, servers, view := n.Raft.Instance.Load(), n.Raft.Servers(), n.View()
	if term, ok := n.Raft.Serving(); !ok || term != r.term || run == nil {
		return voters.Cluster{}, protocol.NotLeaderError()
	}
	s := voters.Cluster{
		Leader: n.Ident.ID, Target: n.Cfg.Voters, Floor: n.Cfg.VoterFloor(), FloorFixed: n.Cfg.MinVoters != 0,
		Ephemeral: n.Cfg.Ephemeral, SingleReplica: n.Cfg.Ephemeral && n.Cfg.BootstrapExpect == 1 && n.Cfg.MinVoters != 2,
		Expect: n.Cfg.BootstrapExpect, Shrink: view.Cluster().Version >= stateversion.Shrink,
		FailAfter: n.FailAfter(), LearnerWait: learnerTimeouts * n.Cfg.Timing.RaftTimeout, ReapAfter: n.Cfg.ReapAfter,
	}
	if n.Latency.Inherited() > 0 { // a new leader needs time to connect to a slow voter
		s.FailAfter += n.Latency.Extra()
	}
	now, gossiped := time.Now(), n.Discovery.Gossiped()
	n.Raft.LedAt.Store(&now)
	confirmed := n.Raft.Confirmed.Load()
	need := max(r.recentCommit(run.Raft.CommitIndex(), now), confirmed)
	// Gossip can declare a slow member dead, so a new leader first tries to reach it.
	connectTime := 3 * n.Latency.ExtraForIO()
	records := make(map[string]*memberRecord, len(servers))
	for _, server := range servers {
		id := string(server.ID)
		rec := r.record(id)
		records[id] = rec
		m := voters.Member{ID: id, Zone: n.Cfg.Zone, Voter: server.Suffrage == raft.Voter, Reachable: true, CaughtUp: true, Departure: rec.Departure}
		m.OncePending = oncePending(view, n.Life.AwaitedOnces())
		if id != n.Ident.ID {
			m.OncePending = oncePending(view, rec.onceKeys)
			index, acked := run.Transport.Acked(id)
			g, known := gossiped[id]
			m.Zone, m.ZoneUnknown, m.AbsentFor = g.Meta.Zone, !known, n.Discovery.Absences.Of(id, now)
			m.Reachable = run.Transport.Available(id, timeout) && !run.Transport.Failing(id) && !rec.exited && !now.Before(rec.skipUntil)
			// The word that a member is leaving does not reach every node. A voter that was gone
			// before this term and still has its vote was probably left with it on purpose.
			rec.inherited = !m.Reachable && (rec.inherited || !r.sampled && g.State != "alive")
			m.Left = rec.inherited || g.State == "left" && g.Meta.Boot >= rec.boot
			m.CaughtUp = acked && (index >= need || index >= confirmed && run.Transport.Delayed(id))
		}
		rec.knowsNoVote = !m.Voter && (rec.knowsNoVote || m.CaughtUp)
		m.KnowsNoVote = rec.knowsNoVote
		m.UnreachableFor = elapsed(&rec.unreachableSince, !m.Reachable, now)
		if m.UnreachableFor < connectTime {
			m.AbsentFor = 0
		}
		m.LaggingFor = elapsed(&rec.lagging, !m.Healthy(), now)
		m.ReadyFor = elapsed(&rec.readySince, m.Reachable && !m.OncePending, now)
		m.LeavingFor = elapsed(&rec.leavingSince, m.Leaving, now)
		m.DeclinedFor = elapsed(&rec.declinedSince, m.Declined, now)
		s.SingleReplica = s.SingleReplica && !(m.Reachable && rec.resetsAsLearner)
		s.Members = append(s.Members, m)
	}
	r.records, r.sampled = records, true
	s.MarkPreferred()
	r.demotions.Update(s, view)
	return s, nil
}

// recentCommit returns a commit index that is less than a raft timeout old. Under
// load no follower has the very latest.
func (r *Reconciler) recentCommit(commit uint64, now time.Time) uint64 {
	timeout := r.n.RaftTimeout()
	if now.Sub(r.newer.at) >= timeout/4 {
		r.older, r.newer = r.newer, commitSample{commit, now}
	}
	if now.Sub(r.older.at) > timeout {
		return r.newer.index
	}
	return r.older.index
}

// elapsed returns how long a condition has held, and keeps its start in since.
func elapsed(since *time.Time, holds bool, now time.Time) time.Duration {
	if !holds {
		*since = time.Time{}
		return 0
	}
	if since.IsZero() {
		*since = now
	}
	return now.Sub(*since)
}

// WithMembers calls f on the leader, between two membership changes.
func (n *Leader) WithMembers(ctx context.Context, f func(*Reconciler) error) error {
	if err := n.ChangeLock.Acquire(ctx, 1); err != nil {
		return fsm.Errorf(fsm.CodeNotReady, "another membership change is in progress: %v", err)
	}
	defer n.ChangeLock.Release(1)
	r := n.reconciler.Load()
	if r == nil {
		return protocol.NotLeaderError()
	}
	return f(r)
}

// awaitMembers serves a member's request on the leader. It calls begin once, and
// then decide until that returns true or failTimeouts have passed.
func (n *Leader) awaitMembers(ctx context.Context, begin func(*Reconciler) error, decide func(*Reconciler, voters.Cluster) bool) error {
	err := n.WithMembers(ctx, begin)
	for end := time.Now().Add(n.FailAfter()); err == nil; {
		done := false
		err = n.WithMembers(ctx, func(r *Reconciler) error {
			s, err := r.observe(ctx)
			done = err == nil && decide(r, s)
			syncutil.Notify(r.wake)
			return err
		})
		if err != nil || done || time.Now().After(end) {
			break
		}
		err = syncutil.Sleep(ctx, core.SettlePoll)
	}
	return err
}

// Exiting reports whether this leader has allowed itself to exit. The caller holds changeLock.
func (n *Leader) Exiting() bool {
	r := n.reconciler.Load()
	return r != nil && r.record(n.Ident.ID).exited
}
