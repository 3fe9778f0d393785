package reconcile

import (
	"context"
	"slices"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/base/logging"
	"github.com/miwnode/miwnode/node/internal/cluster/voters"
	"github.com/miwnode/miwnode/node/internal/core"
	"github.com/miwnode/miwnode/node/internal/raft/rafttransport"
)

// termState is what the leader knows about the members during one term. Reconciler.changeLock
// guards it.
type termState struct {
	r    *Reconciler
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

// step makes at most one change, and returns the delay before the next check.
func (t *termState) step(ctx context.Context) time.Duration {
	s, err := t.observe(ctx)
	if err != nil {
		return core.PollInterval
	}
	t.logOutages(s)
	if op := t.demotions.Unrecorded(s); op != nil && t.r.Record(ctx, op) == nil {
		return core.PollInterval
	}
	c, ok := s.Plan()
	switch {
	case ok:
		if !t.confirmInputs(ctx, s, c) {
			return 0
		}
		if err := t.apply(ctx, c); err != nil {
			t.r.LogLimited("change", "membership change failed; retrying", "member", c.ID, "err", err)
			return core.PollInterval
		}
		return 0
	case s.AwaitsLearner():
		return core.PollInterval
	}
	return syncutil.UntilTick(rafttransport.HeartbeatInterval(t.r.Cfg.Timing.RaftTimeout))
}

func (t *termState) apply(ctx context.Context, c voters.Change) error {
	if c.Transfer {
		return t.r.health.TransferLeadership(ctx, c.ID)
	}
	if err := t.confirmSupport(ctx, c); err != nil {
		return err
	}
	if err := t.r.Raft.Change(ctx, c); err != nil {
		return err
	}
	t.r.discovery.NotifyChanged()
	t.r.callbacks.WakeRecovery() // it records a new voter while the join names list it
	if err := t.r.RecordChange(ctx, c); err != nil {
		t.r.Log.Debug("membership change not recorded", "member", c.ID, "err", err)
	}
	if rec := t.records[c.ID]; c.Kind == fsm.MemberRemoved && rec != nil && rec.onRemoved != nil {
		rec.onRemoved()
	}
	return nil
}

// confirmSupport commits an empty entry, and waits until the members that c relies on have it. A
// member counts as reachable for a raft timeout after its last response. A configuration takes
// effect when it is appended, so one that cannot commit may keep the old voters from electing a
// leader.
func (t *termState) confirmSupport(ctx context.Context, c voters.Change) error {
	err := t.r.Raft.Confirm(ctx)
	for ; err == nil; err = syncutil.Sleep(ctx, core.ShortPollInterval) {
		s, err := t.sample(ctx)
		if err != nil || s.Supports(c) {
			return err
		}
		if !s.Any(s.Responding) {
			return fsm.Errorf(fsm.CodeNoQuorum, "too few members have the latest entry to change the vote of node %s", c.ID)
		}
	}
	return err
}

// confirmSince commits an empty entry, unless an earlier call has begun one after since.
func (t *termState) confirmSince(ctx context.Context, since time.Time) error {
	if t.confirmedAt.After(since) {
		return nil
	}
	began := time.Now()
	err := t.r.Raft.Confirm(ctx)
	if err == nil {
		t.confirmedAt = began
	}
	return err
}

// confirmInputs queries the members that the plan relies on, and reports whether it still holds.
// One that is shutting down may have notified only the previous leader.
func (t *termState) confirmInputs(ctx context.Context, s voters.Cluster, c voters.Change) bool {
	if c.Kind == fsm.MemberRemoved {
		return true
	}
	// Raft hears nothing of a subscribed learner's heartbeats. It must have heard of one before it
	// counts the learner toward its quorum.
	if run := t.r.Raft.Instance.Load(); run != nil && c.Candidate != "" {
		run.Transport.Unsubscribe(c.Candidate)
	}
	wanted := s.Wanted()
	return t.ask(ctx, s.Members.Where(func(m voters.Member) bool {
		if m.ID == c.Candidate {
			return askable(s, m)
		}
		unaskedVoter := m.Voter && !t.record(m.ID).asked
		wantedLearner := !m.Voter && slices.Contains(wanted, m)
		return (unaskedVoter || wantedLearner) && askable(s, m)
	})...)
}

// logOutages warns of voters that have failed. Raft cannot tell those from voters that are
// restarting, so its own messages about peers are logged at debug level.
func (t *termState) logOutages(s voters.Cluster) {
	due, ended := t.outages.Update(s, time.Now())
	for _, o := range due {
		msg := "a voter is unavailable: check its process, network and disk, or run miwnode members remove if it is gone for good"
		switch {
		case o.Reachable:
			msg = "a voter is not catching up: check its log, network and disk"
		case o.Announced:
			msg = "a stopped voter has not come back: start it, or run miwnode members remove if it is gone for good"
		}
		var last error
		if run := t.r.Raft.Instance.Load(); run != nil {
			last = run.Transport.LastError(o.ID)
		}
		entry, _ := t.r.Book.Lookup(o.ID)
		t.r.Log.Warn(msg, "member", o.ID, "addr", entry.Addr, "for", time.Since(o.Since).Round(time.Second), "last_error", logging.ErrText(last))
	}
	for _, id := range ended {
		t.r.Log.Info("member is available again", "member", id)
	}
}
