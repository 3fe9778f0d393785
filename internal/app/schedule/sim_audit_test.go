package schedule

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// simPeriods lets the audit compute due times without the code under test.
var simPeriods = map[string]int64{
	"@every 2s UTC": 2, "@every 3s UTC": 3, "@every 4s UTC": 4, "@every 5s UTC": 5, "*/3 * * * * * Europe/Berlin": 3,
}

// audit compares three accounts of a simulation: the times that were due, the calls that the
// functions saw, and the records in the replicated state.
type audit struct {
	mu        sync.Mutex
	schedules map[string]*scheduleAudit // by job key
	seen      fsm.EventID
	revision  uint64
	overlaps  []string
	stopped   map[string]bool // the instances that were asked to stop
	final     *fsm.View
}

type scheduleAudit struct {
	retryLost int
	once      bool
	repeats   map[int64]int // accepted requests, by due time
	order     []recordID    // of records
	epochs    []epoch
	pauses    []pause
	calls     []*call
	records   map[recordID]fsm.JobRun
}

// epoch is the time in which one expression was in force. It ends where the next begins.
type epoch struct{ since, period int64 }

// pause is the time from a pause to its resume, in Unix seconds.
type pause struct{ after, through int64 }

type call struct {
	attemptID
	token        uint64
	retries      int // the option of the process that made the call
	returned, ok bool
	halted       func() bool
}

type attemptID struct {
	due     int64
	dueMs   int
	attempt int
	manual  bool
}

// repeated reports whether the attempt belongs to a repeat. Only such attempts can occur twice.
func (id attemptID) repeated() bool { return id.manual && id.dueMs == 0 }

type recordID struct {
	attemptID
	token uint64
	at    int64
}

func newAudit() *audit {
	a := &audit{schedules: map[string]*scheduleAudit{}, stopped: map[string]bool{}}
	for _, d := range simDefinitions(0) {
		a.schedules[fsm.WorkloadKey(fsm.SchedulesGroup, d.Name)] = &scheduleAudit{retryLost: d.RetryLost, once: d.AtMostOnce, repeats: map[int64]int{}, records: map[recordID]fsm.JobRun{}}
	}
	return a
}

func (a *audit) stopping(instanceID string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.stopped[instanceID] = true
}

// begin notes a call in a process that has been halted the given number of times, which is odd
// while it is halted.
func (a *audit) begin(r Run, retries int, halts *atomic.Int64) (end func(ok bool)) {
	a.mu.Lock()
	defer a.mu.Unlock()
	before := halts.Load()
	c := &call{attemptID: attemptID{r.Due.Unix(), r.Due.Nanosecond() / 1e6, r.Attempt, r.Manual}, token: r.Lease.Token(), retries: retries}
	c.halted = func() bool { return before%2 == 1 || halts.Load() != before }
	s := a.schedules[r.Lease.Key()]
	for _, other := range s.calls {
		if !other.returned && !other.halted() && !c.halted() {
			a.overlaps = append(a.overlaps, fmt.Sprintf("%s: run %+v overlaps with %+v", r.Name, c.attemptID, other.attemptID))
		}
	}
	s.calls = append(s.calls, c)
	return func(ok bool) {
		a.mu.Lock()
		defer a.mu.Unlock()
		c.returned, c.ok = true, ok
	}
}

// observe collects the definitions and records of v. It must be called before a job's ring of
// recent runs has turned over.
func (a *audit) observe(v *fsm.View) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if v.Revision() <= a.revision {
		return
	}
	a.revision = v.Revision()
	events, _ := v.Events(a.seen)
	for e := range events {
		a.seen = e.ID
		switch s := a.schedules[e.Key]; e.Type {
		case fsm.EventWorkloadPaused:
			s.pauses = append(s.pauses, pause{after: e.At / 1e9})
		case fsm.EventWorkloadResumed:
			s.pauses[len(s.pauses)-1].through = e.At / 1e9
		case fsm.EventScheduleTriggered:
			if e.Note == nil {
				break
			}
			if due, err := time.Parse("repeat "+time.RFC3339, e.Note.Reason); err == nil {
				s.repeats[due.Unix()]++
			}
		case fsm.EventScheduleDefined:
			s.epochs = append(s.epochs, epoch{int64(e.Note.Number), simPeriods[e.Note.Reason]})
		}
	}
	for job := range v.Jobs("", "") {
		for r := range job.Recent() {
			s := a.schedules[job.Key]
			id := recordID{attemptID{r.Scheduled.Due, int(r.Scheduled.DueMs), int(r.Scheduled.Attempt), r.Scheduled.Manual}, r.Token, r.At}
			if _, known := s.records[id]; !known {
				s.order = append(s.order, id)
			}
			s.records[id] = *r
		}
	}
}

func (a *audit) violations() []string {
	found := a.overlaps
	for key, s := range a.schedules {
		job, _ := a.final.Job(key)
		report := func(format string, args ...any) { found = append(found, key+": "+fmt.Sprintf(format, args...)) }
		s.checkCalls(report)
		s.checkRetries(job.Schedule, report)
		s.checkRepeats(job.Schedule, report)
		s.checkDueTimes(job.Schedule.Cursor, report)
		s.checkRecords(job, report)
		for id, r := range s.records {
			if r.Scheduled.Interrupted && !a.stopped[r.Who.InstanceID] {
				report("%+v counts as interrupted, but no deploy has stopped its process", id)
			}
		}
	}
	return found
}

// checkCalls checks that each call has its own claim, and that no attempt was started twice outside
// repeats.
func (s *scheduleAudit) checkCalls(report func(string, ...any)) {
	claims := map[recordID]int{}
	for id := range s.records {
		claims[recordID{attemptID: id.attemptID, token: id.token}]++
	}
	started := map[attemptID]bool{}
	for _, c := range s.calls {
		if started[c.attemptID] && !c.repeated() {
			report("%+v was started twice", c.attemptID)
		}
		started[c.attemptID] = true
		claim := recordID{attemptID: c.attemptID, token: c.token}
		if claims[claim]--; claims[claim] < 0 {
			report("%+v was started without a claim", c.attemptID)
		}
	}
}

// checkRetries checks that a failed or lost attempt is directly followed by its retry if it is within
// the budget for that outcome, and that there is no other retry.
func (s *scheduleAudit) checkRetries(final *fsm.ScheduleState, report func(string, ...any)) {
	var pending attemptID       // zero if the last attempt gets no retry
	var outcomes map[string]int // since the last first attempt
	var outcome string
	for _, id := range s.order {
		switch {
		case id.attemptID == pending:
		case pending != attemptID{}:
			report("the pending retry %+v was dropped for %+v", pending, id.attemptID)
			fallthrough
		case id.attempt <= 1:
			outcomes = map[string]int{}
		default:
			report("%+v is a retry that was not allowed after %v", id.attemptID, outcomes)
		}
		outcome, pending = s.records[id].Outcome, attemptID{}
		if s.records[id].Scheduled.Interrupted && !s.once && outcomes["interrupted"] < 10 {
			outcome = "interrupted"
		}
		outcomes[outcome]++
		budget := map[string]int{fsm.OutcomeLost: s.retryLost, "interrupted": 10}
		if i := slices.IndexFunc(s.calls, func(c *call) bool { return c.token == id.token }); i >= 0 {
			budget[fsm.OutcomeFailed] = s.calls[i].retries
		}
		if outcomes[outcome] <= budget[outcome] {
			pending = attemptID{id.due, id.dueMs, id.attempt + 1, id.manual}
		}
	}
	if want := outcome == fsm.OutcomeFailed && pending.attempt > 0; want != (final.FailedRun != nil) {
		report("the pending retry is %v after %v", final.FailedRun, outcomes)
	}
}

// checkRepeats checks that each accepted request for a repeat has exactly one run, or is pending.
func (s *scheduleAudit) checkRepeats(final *fsm.ScheduleState, report func(string, ...any)) {
	runs := map[int64]int{}
	if final.TriggeredDue != 0 {
		runs[final.TriggeredDue]++
	}
	accounted := s.epochs[0].since
	for _, id := range s.order {
		if !id.manual {
			accounted = max(accounted, id.due)
		} else if id.repeated() && id.attempt == 1 {
			runs[id.due]++
			moved := slices.ContainsFunc(s.epochs, func(e epoch) bool { return id.due <= e.since })
			if id.due > accounted && !moved {
				report("%d was repeated before it had run", id.due)
			}
		}
	}
	if !maps.Equal(runs, s.repeats) {
		report("the repeats are %v, but the requests were %v", runs, s.repeats)
	}
}

// checkDueTimes checks that every due time up to the cursor, and no other time, is in exactly
// one first attempt or skip.
func (s *scheduleAudit) checkDueTimes(cursor int64, report func(string, ...any)) {
	accounts := map[int64]int{}
	for i, e := range s.epochs {
		until := cursor
		if i+1 < len(s.epochs) {
			until = s.epochs[i+1].since
		}
		for due := e.since - e.since%e.period + e.period; due <= until; due += e.period {
			accounts[due] = 0
		}
	}
	for id, r := range s.records {
		first, want := id.due, uint64(1)
		if r.Outcome == fsm.OutcomeSkipped {
			first, want = r.Scheduled.FirstSkipped, r.Scheduled.Skipped
		} else if id.manual || id.attempt > 1 {
			continue
		}
		var covered uint64
		for t := first; t <= id.due; t++ {
			if _, due := accounts[t]; due {
				accounts[t]++
				covered++
				if r.Detail == "the schedule was paused" && !slices.ContainsFunc(s.pauses, func(p pause) bool { return p.after < t && t <= p.through }) {
					report("%d was skipped outside the pauses %v", t, s.pauses)
				}
			}
		}
		if covered != want {
			report("the record %v covers %d due times", r.Scheduled, covered)
		}
	}
	for due, n := range accounts {
		if n == 0 {
			report("%d is unaccounted for", due)
		} else if n > 1 {
			report("%d has %d records", due, n)
		}
	}
}

// checkRecords checks the outcomes against the calls and the counters.
func (s *scheduleAudit) checkRecords(job *fsm.Job, report func(string, ...any)) {
	for id, r := range s.records {
		agrees := r.Outcome == fsm.OutcomeLost || r.Outcome == fsm.OutcomeSkipped && r.Detail != ""
		for _, c := range s.calls {
			if c.attemptID == id.attemptID && c.token == id.token && c.returned {
				agrees = agrees || c.ok == (r.Outcome == fsm.OutcomeSucceeded)
			}
		}
		if !agrees {
			report("%+v is recorded as %s, which no call confirms", id, r.Outcome)
		}
	}
	n, st := s.outcomes(), job.Schedule
	if got, want := [...]uint64{st.Succeeded, st.Failed, st.Lost, st.Skipped}, [...]uint64{n["succeeded"], n["failed"], n["lost"], n["skipped"]}; got != want {
		report("the counters are %v, but the records are %v", got, n)
	}
}

func (s *scheduleAudit) outcomes() map[string]uint64 {
	n := map[string]uint64{}
	for _, r := range s.records {
		n[r.Outcome] += max(1, r.Scheduled.Skipped)
	}
	return n
}

func (a *audit) addTotals(totals map[string]int) {
	for _, s := range a.schedules {
		for outcome, n := range s.outcomes() {
			totals[outcome] += int(n)
		}
		totals["changed expressions"] += len(s.epochs) - 1
		for i, id := range s.order {
			switch {
			case id.attempt > 1 && s.records[s.order[i-1]].Outcome == fsm.OutcomeFailed:
				totals["retries of failures"]++
				if id.token != s.order[i-1].token {
					totals["retries by a later holder"]++
				}
				if s.records[id].Outcome == fsm.OutcomeLost {
					totals["interrupted retries"]++
				}
			case id.attempt > 1 && s.records[s.order[i-1]].Scheduled.Interrupted:
				totals["runs started again after a deploy"]++
			case id.attempt > 1:
				totals["retries of lost runs"]++
			case id.repeated():
				totals["repeats"]++
			case id.manual:
				totals["triggered"]++
			}
		}
	}
}
