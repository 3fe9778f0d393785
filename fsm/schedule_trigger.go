package fsm

import (
	"slices"
	"time"

	"github.com/miwnode/miwnode/internal/base/stateversion"
)

func checkTriggerSchedule(op *TriggerSchedule) error {
	if err := first(checkScheduleName(op.Name), checkAuthor(op.By, "")); err != nil || op.Due == 0 {
		return err
	}
	return checkDue("due", op.Due)
}

// triggerable returns the record of the schedule that op triggers, or why op is refused.
func (s *State) triggerable(op *TriggerSchedule) (*Job, error) {
	job, err := s.schedule(op.Name)
	if err != nil {
		return nil, err
	}
	if !s.declaresSchedule(job) {
		return nil, Errorf(CodeWrongState, "no running instance declares the schedule %s", op.Name)
	}
	if g, _ := s.groups.Get(SchedulesGroup); g.state(op.Name).pause != nil {
		return nil, Errorf(CodeWrongState, "the schedule %s is paused; resume it first", op.Name)
	}
	switch st := job.Schedule; {
	case op.Due == 0 && st.FailedRun != nil: // it starts the retry, even if a repeat is pending
	case st.TriggeredDue != 0:
		return nil, Errorf(CodeWrongState, "a trigger that repeats %s is pending; wait until its run has started", dueText(st.TriggeredDue))
	case op.Due != 0:
		return job, job.checkRepeat(op.Due)
	}
	return job, nil
}

// checkRepeat refuses to repeat a due time while a trigger is pending, or until that time's last
// attempt has ended.
func (j *Job) checkRepeat(due int64) error {
	st := j.Schedule
	isDue := func(r *ScheduledRun) bool { return r.GetDue() == due && r.GetDueMs() == 0 }
	switch {
	case st.TriggeredAt != 0:
		return Errorf(CodeWrongState, "another trigger is pending; wait until its run has started")
	case due > st.Cursor:
		return Errorf(CodeWrongState, "%s has yet to run; it can be repeated once it has run or been skipped", dueText(due))
	case isDue(st.FailedRun):
		return Errorf(CodeWrongState, "%s has yet to be retried; a trigger without a due time starts that retry now", dueText(due))
	}
	for run := range j.Recent() {
		if run.Outcome == OutcomeStarted && isDue(run.Scheduled) {
			return Errorf(CodeWrongState, "%s is running; wait for its outcome", dueText(due))
		}
	}
	return nil
}

// RecentDue returns the latest of the recent runs and skips that names the due time, or nil.
func (j *Job) RecentDue(due int64) *ScheduledRun {
	for _, run := range slices.Backward(j.recent) {
		if r := run.Scheduled; r != nil && r.DueMs == 0 && (r.Due == due || r.Skipped > 0 && r.FirstSkipped == due) {
			return r
		}
	}
	return nil
}

func dueText(due int64) string { return time.Unix(due, 0).UTC().Format(time.RFC3339) }

// triggerSchedule records a trigger. If a retry is pending, a trigger without a due time starts
// that retry now instead. Otherwise such a trigger is merged with one that is already pending.
func (s *State) triggerSchedule(op *TriggerSchedule) error {
	job, err := s.triggerable(op)
	if err != nil {
		return err
	}
	next, note := job.withSchedule(), noteOf(op.By, "", "")
	switch st := next.Schedule; {
	case op.Due != 0:
		st.TriggeredAt, st.TriggeredBy, st.TriggeredDue = s.stamp, op.By, op.Due
		note = noteOf(op.By, "repeat "+dueText(op.Due), "")
	case st.FailedRun != nil:
		st.RetryAt = min(st.RetryAt, s.stamp)
		note = noteOf(op.By, "retry "+dueText(st.FailedRun.Due), "")
	case st.TriggeredAt != 0:
		return nil
	case s.cluster.version >= stateversion.ScheduleAccounting:
		st.TriggeredAt, st.TriggeredBy = triggerTime(s.stamp, st.LastTriggeredAt), op.By
	default:
		st.TriggeredAt, st.TriggeredBy = s.stamp, op.By
	}
	s.setJob(next)
	s.emit(Event{Type: EventScheduleTriggered, Key: job.Key, Note: note})
	return nil
}

// takeTrigger removes the pending trigger from job, and copies its due time and author into run.
func (s *State) takeTrigger(job *Job, run *JobRun) {
	st := job.Schedule
	run.Scheduled.Manual = true
	if st.TriggeredDue != 0 {
		run.Scheduled.Due, run.Scheduled.Zone = st.TriggeredDue, job.RecentDue(st.TriggeredDue).GetZone()
	} else if s.cluster.version >= stateversion.ScheduleAccounting {
		st.LastTriggeredAt = triggerTime(st.TriggeredAt, 0) // it may be from before that version
		run.Scheduled.DueMs = uint32(time.Duration(st.LastTriggeredAt) % time.Second / time.Millisecond)
	}
	if st.TriggeredBy != "" {
		run.Detail = "triggered by " + st.TriggeredBy
	}
	st.TriggeredAt, st.TriggeredBy, st.TriggeredDue, st.LostRun = 0, "", 0, nil
}

// triggerTime returns the due time of a trigger at now, in Unix nanoseconds. It is a whole
// millisecond. So that it identifies the run, it is not a whole second, and it is after the
// previous trigger unless the clocks were set far back.
func triggerTime(now, previous int64) int64 {
	const ms = int64(time.Millisecond)
	at := now - now%ms
	if at <= previous && previous-at < int64(maxScheduleLead) {
		at = previous + ms
	}
	if at%int64(time.Second) == 0 {
		at += ms
	}
	return at
}
