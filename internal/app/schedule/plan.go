package schedule

import (
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
)

const (
	// grace is how late a run may start under Skip, and at least under RunAll.
	grace = 5 * time.Second
	// maxSkipped bounds the due times in one skip, and so the time that it takes to count them.
	maxSkipped = 100_000
	// maxIdlePauses is the number of pauses without a due time after which the holder moves the
	// cursor past them, so that the state forgets them.
	maxIdlePauses = 16

	reasonMissed   = "it was not started in time"
	reasonOverlap  = "the previous run was still in progress"
	reasonReturned = "the schedule was undeclared, and returned with another expression"
)

// planInput is what a holder knows when it decides what to do next.
type planInput struct {
	def        *compiled
	token      uint64
	state      *fsm.ScheduleState // nil if the schedule is not stored yet
	stored     *Expression        // of state; nil if there is none or this binary cannot parse it
	now        time.Time
	offset     time.Duration // of the jitter
	adopted    time.Time     // when this holder began to apply def's expression
	lastEnd    time.Time     // when the last run ended; zero if that is unknown
	lastManual bool          // this holder's last run was triggered
	returned   bool          // the schedule was undeclared, and def has another expression than state
}

// plan returns the next command or, if there is none, when to plan again (zero for never).
func (in planInput) plan() (op fsm.Op, wake time.Time) {
	st, own := in.state, in.def.expr
	switchAt := min(in.adopted.Unix(), in.now.Unix())
	define := &fsm.DefineSchedule{Name: in.def.Name, Token: in.token, Expression: own.text, Zone: own.zone.String(), Since: switchAt}
	if in.stored == nil {
		return define, time.Time{}
	}
	first, limit := in.stored.next(st.Cursor), int64(never)
	edited := !own.is(st.Expression, st.Zone)
	if edited {
		limit = switchAt
	}
	switch retryAt := time.Unix(0, st.RetryAt); {
	case edited && first > limit:
		return define, time.Time{}
	case st.FailedRun != nil && in.now.Before(retryAt):
		return nil, retryAt
	case st.FailedRun != nil:
		return in.claim(fsmpb.ClaimKind_CLAIM_KIND_RETRY, st.FailedRun.Due), time.Time{}
	case edited && in.returned:
		return in.claimFrom(first, limit), time.Time{}
	case in.def.retriesLost(st.LostRun):
		return in.claim(fsmpb.ClaimKind_CLAIM_KIND_RETRY, st.LostRun.Due), time.Time{}
	}
	horizon := min(in.now.Add(-in.offset).Unix(), limit) // the last time that may start now
	// Triggers take turns with due times, so that neither can starve the other.
	if st.TriggeredAt != 0 && (!in.lastManual || first > horizon) {
		return in.claim(fsmpb.ClaimKind_CLAIM_KIND_TRIGGER, time.Unix(0, st.TriggeredAt).Unix()), time.Time{}
	}
	switch {
	case first > horizon && limit == never && len(st.EarlierSkips) >= maxIdlePauses && st.EarlierSkips[0].Through <= horizon:
		define.Since = horizon
		return define, time.Time{}
	case first == never:
		return nil, time.Time{}
	case first > horizon:
		return nil, time.Unix(first, 0).Add(in.offset)
	}
	return in.claimFrom(first, horizon), time.Time{}
}

// claimFrom runs the due time first, or skips it and those after it that have the same reason.
func (in planInput) claimFrom(first, horizon int64) *fsm.ClaimSchedule {
	skip := in.claim(fsmpb.ClaimKind_CLAIM_KIND_SKIP, first)
	for due := first; due <= horizon && skip.Skipped < maxSkipped; {
		following := in.stored.next(due)
		reason, _ := fsm.SkipAt(in.state, due)
		if reason == "" && in.returned {
			reason = reasonReturned
		} else if reason == "" {
			reason = in.missedReason(due, firstUnskipped(in.state, in.stored, following) <= horizon)
		}
		if reason == "" || skip.Skipped > 0 && reason != skip.Reason {
			break
		}
		skip.FirstSkipped, skip.Due, skip.Reason = first, due, reason
		skip.Skipped++
		due = following
	}
	if skip.Skipped > 0 {
		return skip
	}
	return in.claim(fsmpb.ClaimKind_CLAIM_KIND_DUE, first)
}

// firstUnskipped returns the first due time, from due on, that no pause or recovery covers.
func firstUnskipped(st *fsm.ScheduleState, e *Expression, due int64) int64 {
	for {
		reason, through := fsm.SkipAt(st, due)
		if reason == "" {
			return due
		}
		due = e.next(through)
	}
}

// missedReason returns why the policy for missed times skips a time that is due, or "" if it runs.
// It is superseded if a later one could run instead.
func (in planInput) missedReason(due int64, superseded bool) string {
	start := time.Unix(due, 0).Add(in.offset)
	late, duringRun := in.now.Sub(start), start.Before(in.lastEnd)
	skip := superseded
	switch in.def.Missed {
	case Skip:
		skip = superseded || duringRun || late > grace
	case RunAll:
		skip = late > max(in.def.Window, grace)
	}
	switch {
	case !skip:
		return ""
	case duringRun:
		return reasonOverlap
	}
	return reasonMissed
}

func (in planInput) claim(kind fsmpb.ClaimKind, due int64) *fsm.ClaimSchedule {
	return &fsm.ClaimSchedule{Name: in.def.Name, Token: in.token, Kind: kind, Cursor: in.state.Cursor, Due: due}
}

// startsRun reports whether op, which may be nil, opens a run.
func startsRun(op fsm.Op) bool {
	claim, ok := op.(*fsm.ClaimSchedule)
	return ok && claim.Kind != fsmpb.ClaimKind_CLAIM_KIND_SKIP
}
