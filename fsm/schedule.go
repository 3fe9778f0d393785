package fsm

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/miwnode/miwnode/internal/base/stateversion"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
)

// SchedulesGroup is the group whose workloads are the schedules. The lease and the job record
// of a schedule both have the key WorkloadKey(SchedulesGroup, name).
const SchedulesGroup = "schedules"

// Outcomes in the job record of a schedule, besides OutcomeStarted and OutcomeLost.
const (
	OutcomeSucceeded = "succeeded"
	OutcomeFailed    = "failed"
	OutcomeSkipped   = "skipped" // the detail is the reason
)

// The parts of a job record that belong to a schedule. See internal/pb/fsmpb/fsm.proto.
type (
	ScheduleState = fsmpb.ScheduleState
	ScheduledRun  = fsmpb.ScheduledRun
)

// Limits on the definition of a schedule.
const (
	MaxScheduleExpressionBytes = 400
	MaxScheduleZoneBytes       = 64
)

const (
	maxDue = 1 << 33 // in the year 2242
	// maxScheduleLead is how far a cursor may move beyond the entry's stamp. A cursor never
	// moves back, so a holder whose clock is far ahead would otherwise use up future runs.
	maxScheduleLead = time.Minute
)

func checkScheduleName(name string) error { return checkText("name", name, 1, MaxWorkloadKeyBytes) }

func checkDue(field string, due int64) error {
	if due <= 0 || due > maxDue {
		return invalid(field, "is %d, must be 1 to %d", due, int64(maxDue))
	}
	return nil
}

func checkDefineSchedule(op *DefineSchedule) error {
	return first(checkScheduleName(op.Name), checkNonZero("token", op.Token), checkText("expression", op.Expression, 1, MaxScheduleExpressionBytes),
		checkText("zone", op.Zone, 1, MaxScheduleZoneBytes), checkDue("since", op.Since))
}

func checkClaimSchedule(op *ClaimSchedule) error {
	if err := first(checkScheduleName(op.Name), checkNonZero("token", op.Token), checkDue("cursor", op.Cursor), checkDue("due", op.Due)); err != nil {
		return err
	}
	switch {
	case op.Kind < fsmpb.ClaimKind_CLAIM_KIND_DUE || op.Kind > fsmpb.ClaimKind_CLAIM_KIND_TRIGGER:
		return invalid("kind", "must be due, skip, retry or trigger")
	case op.Kind == fsmpb.ClaimKind_CLAIM_KIND_DUE && op.Due <= op.Cursor:
		return invalid("due", "must be after the cursor")
	case op.Kind != fsmpb.ClaimKind_CLAIM_KIND_SKIP:
		if op.Skipped != 0 || op.FirstSkipped != 0 || op.Reason != "" {
			return invalid("kind", "must be skip if skipped, first_skipped or reason is set")
		}
		return nil
	case op.FirstSkipped <= op.Cursor || op.FirstSkipped > op.Due:
		return invalid("first_skipped", "must be after the cursor and not after due")
	case op.Skipped == 0 || op.Skipped > uint64(op.Due-op.FirstSkipped+1):
		return invalid("skipped", "must be at least 1 and at most one per second")
	}
	return checkText("reason", op.Reason, 1, MaxDetailBytes)
}

// scheduleLease returns the lease of a schedule if token holds it and is to keep it. Once a
// successor is named, it only has to wait for the run that is open.
func (s *State) scheduleLease(name string, token uint64) (*Lease, error) {
	key := WorkloadKey(SchedulesGroup, name)
	l, err := s.leaseByToken(key, token)
	if err != nil {
		return nil, Errorf(CodeStaleToken, "token %d does not hold %s", token, key)
	}
	if l.State != Held || l.Note.To != "" {
		return nil, Errorf(CodeWrongState, "the holder of %s has been asked to give up the lease", key)
	}
	return l, nil
}

func (s *State) schedule(name string) (*Job, error) {
	job, ok := s.jobs.Get(WorkloadKey(SchedulesGroup, name))
	if !ok || job.Schedule == nil {
		return nil, Errorf(CodeNotFound, `schedule "%s" does not exist`, name)
	}
	return job, nil
}

// declaresSchedule reports whether job is a schedule that an instance declares.
func (s *State) declaresSchedule(job *Job) bool {
	if job.Schedule == nil {
		return false
	}
	g, ok := s.groups.Get(SchedulesGroup)
	if ok {
		_, ok = g.find(strings.TrimPrefix(job.Key, SchedulesGroup+"/"))
	}
	return ok
}

// withSchedule returns a copy of j whose Schedule may be modified.
func (j *Job) withSchedule() *Job {
	next := *j
	next.Schedule = proto.CloneOf(j.Schedule)
	return &next
}

func unixSeconds(stamp int64) int64 { return stamp / int64(time.Second) }

func (s *State) checkScheduleLead(cursor int64) error {
	if lead := cursor - unixSeconds(s.stamp+int64(maxScheduleLead)); lead > 0 {
		return Errorf(CodeWrongState, "the holder's clock is more than %v ahead of the leader's; synchronize the clocks", maxScheduleLead)
	}
	return nil
}

func (s *State) defineSchedule(op *DefineSchedule) error {
	l, err := s.scheduleLease(op.Name, op.Token)
	if err != nil {
		return err
	}
	if err := s.checkScheduleLead(op.Since); err != nil {
		return err
	}
	job, err := s.jobOrNew(l.Key)
	if err != nil {
		return err
	}
	next := job.withSchedule()
	if next.Schedule == nil {
		next.Schedule = &ScheduleState{}
	}
	st := next.Schedule
	if st.Zone != op.Zone && s.cluster.version >= stateversion.RunZone {
		next.keepZones()
	}
	same := st.Expression == op.Expression && st.Zone == op.Zone
	st.Expression, st.Zone, st.Cursor = op.Expression, op.Zone, max(st.Cursor, op.Since)
	dropPassedSkips(st)
	s.stampJob(next, l.Who)
	s.setJob(next)
	if same && s.cluster.version >= stateversion.ScheduleAccounting { // the holder only moved the cursor
		return nil
	}
	s.emit(Event{Type: EventScheduleDefined, Key: l.Key, Token: l.Token, Who: l.Who, Note: &Note{Reason: op.Expression + " " + op.Zone, Number: uint64(st.Cursor)}})
	return nil
}

// keepZones stores the schedule's zone, which is about to change, in the runs that fell due in it. j
// must be a result of withSchedule.
func (j *Job) keepZones() {
	st := j.Schedule
	inZone := func(r *ScheduledRun) *ScheduledRun {
		if r != nil && r.Zone == "" {
			r = proto.CloneOf(r)
			r.Zone = st.Zone
		}
		return r
	}
	st.FailedRun, st.LostRun, j.recent = inZone(st.FailedRun), inZone(st.LostRun), slices.Clone(j.recent)
	for i := range j.recent {
		j.recent[i].Scheduled = inZone(j.recent[i].Scheduled)
	}
}

func (s *State) claimSchedule(op *ClaimSchedule, r *Result) error {
	l, err := s.scheduleLease(op.Name, op.Token)
	if err != nil {
		return err
	}
	job, err := s.schedule(op.Name)
	switch {
	case err != nil:
		return err
	case op.Cursor != job.Schedule.Cursor:
		return Errorf(CodeWrongState, "the cursor of the schedule is at %d, not at %d", job.Schedule.Cursor, op.Cursor)
	case job.running():
		return Errorf(CodeWrongState, "a run of the schedule is in progress")
	case job.Schedule.FailedRun != nil && op.Kind != fsmpb.ClaimKind_CLAIM_KIND_RETRY:
		return Errorf(CodeWrongState, "the retry of a failed run is pending")
	}
	next := job.withSchedule()
	st := next.Schedule
	run := JobRun{At: s.stamp, Token: l.Token, LeaseKey: l.Key, Who: l.Who, Outcome: OutcomeStarted, Scheduled: &ScheduledRun{Due: op.Due, Attempt: 1}}
	switch op.Kind {
	case fsmpb.ClaimKind_CLAIM_KIND_DUE:
		if reason, _ := SkipAt(st, op.Due); reason != "" {
			return Errorf(CodeWrongState, "the due time must be skipped: %s", reason)
		}
		err = s.checkScheduleLead(op.Due)
		st.Cursor, st.LostRun = op.Due, nil
	case fsmpb.ClaimKind_CLAIM_KIND_SKIP:
		err = s.checkScheduleLead(op.Due)
		st.Cursor, st.Skipped = op.Due, st.Skipped+op.Skipped
		if s.checkScheduleLead(st.SkipThrough) != nil { // it was set while the clocks were ahead
			endSkipsAt(st, unixSeconds(s.stamp))
		}
		run.EndedAt, run.Outcome, run.Detail = s.stamp, OutcomeSkipped, op.Reason
		run.Scheduled = &ScheduledRun{Due: op.Due, Skipped: op.Skipped, FirstSkipped: op.FirstSkipped}
	case fsmpb.ClaimKind_CLAIM_KIND_RETRY:
		if run.Scheduled = cmp.Or(st.FailedRun, st.LostRun); run.Scheduled.GetDue() != op.Due {
			return Errorf(CodeWrongState, "the latest run is not a lost run that was due at %d", op.Due)
		}
		if st.FailedRun != nil {
			run.Scheduled.Failures++
		}
		if run.Scheduled.Interrupted {
			run.Scheduled.Interrupted = false
			run.Scheduled.Interruptions++
		}
		run.Scheduled.Attempt++
		st.LostRun, st.FailedRun, st.RetryAt = nil, nil, 0
	case fsmpb.ClaimKind_CLAIM_KIND_TRIGGER:
		if unixSeconds(st.TriggeredAt) != op.Due {
			return Errorf(CodeWrongState, "no manual run that was triggered at %d is pending", op.Due)
		}
		s.takeTrigger(next, &run)
	}
	if err == nil && run.Outcome == OutcomeStarted {
		err = s.checkOpenRunCapacity(job.Key, l.Key)
	}
	if err != nil {
		return err
	}
	dropPassedSkips(st)
	r.Total = s.addRun(next, run).Total
	return nil
}

// endsScheduledRun reports whether run, from a RecordJob, is the outcome of the open run.
func (j *Job) endsScheduledRun(run *JobRun) bool {
	ends := run.Outcome == OutcomeSucceeded || run.Outcome == OutcomeFailed || run.Outcome == OutcomeLost
	return ends && j.open(run.Token) >= 0
}

// withRetry returns a copy of j in which the open run under token is to be retried at the given time.
func (j *Job) withRetry(token uint64, at int64) *Job {
	next := j.withSchedule()
	next.Schedule.FailedRun, next.Schedule.RetryAt = j.recent[j.open(token)].Scheduled, at
	return next
}

// scheduleAfter returns the state of a schedule once run has ended.
func (s *State) scheduleAfter(st *ScheduleState, run *JobRun) *ScheduleState {
	st = proto.CloneOf(st)
	switch run.Outcome {
	case OutcomeSucceeded:
		st.Succeeded, st.LastSuccessAt = st.Succeeded+1, s.stamp
	case OutcomeFailed:
		st.Failed++
	case OutcomeLost:
		st.Lost, st.LostRun = st.Lost+1, run.Scheduled
	}
	return st
}

func (s *State) deleteSchedule(op *DeleteSchedule) error {
	job, err := s.schedule(op.Name)
	if err != nil {
		return err
	}
	if job.running() {
		return Errorf(CodeWrongState, "a run of the schedule %s is in progress; wait for it or pause the schedule", op.Name)
	}
	s.deleteJob(job)
	s.touch(topic{kind: topicJob, name: job.Key})
	s.emit(Event{Type: EventScheduleDeleted, Key: job.Key, Note: noteOf(op.By, "", "")})
	return nil
}
