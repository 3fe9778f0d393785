package schedule

import (
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/fsm/fsmpb"
)

const (
	// grace is how late a run may start under Skip, and at least under RunAll.
	grace = 5 * time.Second
	// maxSkipped bounds the due times in one skip, and so the time that it takes to count them.
	maxSkipped = 100_000

	reasonMissed  = "it was not started in time"
	reasonOverlap = "the previous run was still in progress"
)

// planInput is what a holder knows when it decides what to do next.
type planInput struct {
	def     *compiled
	token   uint64
	state   *fsm.ScheduleState // nil if the schedule is not stored yet
	stored  *Expression        // of state; nil if there is none or this binary cannot parse it
	now     time.Time
	offset  time.Duration // of the jitter
	adopted time.Time     // when this holder began to apply def's expression
	lastEnd time.Time     // when this holder's last run ended; zero if it had none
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
	if !own.is(st.Expression, st.Zone) {
		if limit = switchAt; first > limit {
			return define, time.Time{}
		}
	}
	if lost := st.LostRun; lost != nil && int(lost.Attempt) <= in.def.Retries {
		return in.claim(fsmpb.ClaimKind_CLAIM_KIND_RETRY, lost.Due), time.Time{}
	}
	if st.TriggeredAt != 0 {
		return in.claim(fsmpb.ClaimKind_CLAIM_KIND_TRIGGER, time.Unix(0, st.TriggeredAt).Unix()), time.Time{}
	}
	horizon := min(in.now.Add(-in.offset).Unix(), limit) // the last time that may start now
	switch {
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
		reason := in.skipReason(due, following <= horizon)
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

// skipReason returns why a time that is due is skipped, or "" if it runs. It is superseded if a
// later one is due too.
func (in planInput) skipReason(due int64, superseded bool) string {
	if due > in.state.SkipAfter && due <= in.state.SkipThrough {
		return in.state.SkipReason
	}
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
