package schedule

import (
	"iter"
	"strings"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// Status describes a schedule at the revision of a View.
type Status struct {
	Name string
	// Job has the recent runs. Job.Schedule has the expression, the zone, the counts by outcome,
	// the last success and any pending trigger or retry.
	Job *fsm.Job
	// Declared is false if no running instance has the schedule, for example after its removal.
	Declared bool
	Owner    *fsm.Identity // nil if no instance holds it
	Stuck    bool          // a run was canceled and has not returned
	Pause    *fsm.Mark     // nil unless it is paused
	Last     *fsm.JobRun   // the latest run, which may be open; never a skip; nil if there is none
	// LastOutcome is the latest record that is a skip or a run that has ended, or nil.
	LastOutcome *fsm.JobRun
	// Next is the first due time that is neither accounted for nor bound to be skipped, without
	// jitter. It is in the past if the schedule is behind, and zero if it is paused or not declared.
	Next time.Time
}

// Due returns the due time of a run, in UTC.
func Due(r *fsm.ScheduledRun) time.Time { return time.UnixMilli(r.Due*1000 + int64(r.DueMs)).UTC() }

// Describer describes schedules, and keeps their parsed expressions for the next call. It is safe for
// concurrent use, and the zero value is ready.
type Describer struct {
	mu     sync.Mutex
	parsed map[source]*Expression
}

// source is what an Expression is parsed from.
type source struct{ expression, zone string }

// expression returns the expression of a record, or nil if it is invalid. Edits leave
// expressions behind, so it starts anew once it has twice as many as there are records.
func (d *Describer) expression(st *fsm.ScheduleState, records int) *Expression {
	d.mu.Lock()
	defer d.mu.Unlock()
	key := source{st.Expression, st.Zone}
	if e := d.parsed[key]; e != nil {
		return e
	}
	if d.parsed == nil || len(d.parsed) >= 2*records {
		d.parsed = map[source]*Expression{}
	}
	d.parsed[key], _ = parseStored(st.Expression, st.Zone)
	return d.parsed[key]
}

// List yields, in name order, the schedules whose name is greater than after.
func (d *Describer) List(v *fsm.View, after string) iter.Seq[Status] {
	prefix := fsm.WorkloadKey(fsm.SchedulesGroup, "")
	return func(yield func(Status) bool) {
		for job := range v.Jobs(prefix, prefix+after) {
			if s, ok := d.Describe(v, strings.TrimPrefix(job.Key, prefix)); ok && !yield(s) {
				return
			}
		}
	}
}

// Describe is [Describer.Describe] for a single call.
func Describe(v *fsm.View, name string) (Status, bool) { return new(Describer).Describe(v, name) }

// Describe returns the schedule with the given name.
func (d *Describer) Describe(v *fsm.View, name string) (Status, bool) {
	job, ok := v.Job(fsm.WorkloadKey(fsm.SchedulesGroup, name))
	if !ok || job.Schedule == nil {
		return Status{}, false
	}
	s := Status{Name: name, Job: job, Last: lastRun(job)}
	for run := range job.Recent() {
		if run.Scheduled != nil && run.EndedAt != 0 {
			s.LastOutcome = run
		}
	}
	if l, ok := v.Lease(job.Key); ok && l.State != fsm.Barred {
		s.Owner, s.Stuck = l.Who, l.Stuck != nil
	}
	if g, ok := v.Group(fsm.SchedulesGroup); ok {
		w, wanted := g.Workload(name)
		s.Declared, s.Pause = wanted, w.Pause
	}
	if st := job.Schedule; s.Declared && s.Pause == nil {
		if e := d.expression(st, v.JobCount()); e != nil {
			if due := firstUnskipped(st, e, e.next(st.Cursor)); due != never {
				s.Next = e.time(due)
			}
		}
	}
	return s, true
}

// lastRun returns the latest run of a schedule that is not a skip, or nil.
func lastRun(job *fsm.Job) (last *fsm.JobRun) {
	for run := range job.Recent() {
		if run.Scheduled != nil && run.Outcome != fsm.OutcomeSkipped {
			last = run
		}
	}
	return last
}

func (s Status) running() bool { return s.Last != nil && s.Last.Outcome == fsm.OutcomeStarted }

// RetriesLost reports whether the last run was lost and is to be started again. v is the View that
// s describes.
func (s Status) RetriesLost(v *fsm.View) bool {
	d := s.options(v)
	return d.retriesLost(s.Job.Schedule.LostRun)
}

// CheckDue returns nil if t is a due time of the stored expression or of a recent run, and otherwise
// an error that names the nearest ones.
func (s Status) CheckDue(t time.Time) error {
	if t.Nanosecond() == 0 && s.Job.RecentDue(t.Unix()) != nil {
		return nil
	}
	st := s.Job.Schedule
	e, err := parseStored(st.Expression, st.Zone)
	if err != nil {
		return fsm.Errorf(fsm.CodeWrongState, "this node cannot read the schedule's expression; ask its owner: %v", err)
	}
	at := max(t.Unix(), 0)
	previous := e.previous(at)
	if previous != 0 && t.Equal(e.time(previous)) {
		return nil
	}
	nearest := "the nearest is " + e.time(e.next(at)).Format(time.RFC3339)
	if previous != 0 {
		nearest = "the nearest are " + e.time(previous).Format(time.RFC3339) + " and " + e.time(e.next(at)).Format(time.RFC3339)
	}
	return fsm.Errorf(fsm.CodeInvalidArgument, "%s is not a due time of %q in %s; %s", t.Format(time.RFC3339Nano), st.Expression, st.Zone, nearest)
}
