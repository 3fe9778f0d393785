package attention

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/interruption"
)

// examineGroup returns the findings for a group and its workloads. Beyond limit workloads of one
// kind, it only counts them.
func (f Facts) examineGroup(g *fsm.Group, limit int) (all []Finding) {
	if why := PlannerError(f.View, g.Name); why != "" {
		all = append(all, Failed(g.Name, "the group cannot be planned", why, 0))
	}
	obstacle := cmp.Or(f.obstacle(), groupObstacle(f.View, g))
	var counts [Kinds]int
	var latest [Kinds]Finding
	for w := range g.Workloads("") {
		found, ok := f.examineWorkload(g, &w, obstacle)
		if !ok {
			continue
		}
		if counts[found.Kind]++; counts[found.Kind] <= limit {
			all = append(all, found)
		}
		latest[found.Kind] = found
	}
	for kind, last := range latest {
		if more := counts[kind] - limit; more > 0 {
			all = append(all, Finding{Kind: last.Kind, Key: g.Name, After: last.After, Count: more})
		}
	}
	return all
}

// groupObstacle returns what keeps all workloads of a group from being assigned, or "".
func groupObstacle(v *fsm.View, g *fsm.Group) string {
	eligible := false
	for _, s := range g.Members() {
		if eligible = !s.Draining() && !s.Cordoned(); eligible {
			break
		}
	}
	_, planned := v.Lease(fsm.PlannerKey(g.Name))
	switch {
	case g.MemberCount() == 0:
		return "its group has no members"
	case !eligible:
		return "every member of its group is draining or cordoned"
	case !planned:
		return "its group has no planner"
	case PlannerError(v, g.Name) != "":
		return "its group cannot be planned"
	}
	return ""
}

func (f Facts) examineWorkload(g *fsm.Group, w *fsm.Workload, obstacle string) (_ Finding, ok bool) {
	owned := w.Lease != nil && w.Lease.State != fsm.Barred && !f.Stale
	if owned {
		if _, stuck := f.unreleased(w.Lease); stuck {
			return Finding{}, false // leaseWatch reports it, even if it is no longer wanted
		}
	}
	switch hold := CrashHold(f.View, w); {
	case hold != "":
		return Finding{Kind: Held, Key: w.LeaseKey, Detail: hold, At: cmp.Or(w.Pause, &fsm.Mark{}).At}, true
	case w.Pause != nil:
	case !owned && (obstacle != "" || w.Failure == nil):
		return f.Unowned(w.LeaseKey, cmp.Or(obstacle, "no member has been assigned it; miwnode why gives the reason")), true
	case w.Failure != nil:
		return Failed(w.LeaseKey, failures(w.Failure.Count, failedOn(f.View, w)), w.Failure.Error, w.Failure.At), true
	case g.Name == fsm.SchedulesGroup:
		return FailedSchedule(f.View, w.LeaseKey)
	case g.Name == fsm.WorkersGroup:
		return failedWorkerRun(f.View, w)
	}
	return Finding{}, false
}

// failedOn names the instance of a workload's last failure, which records only the instance ID.
func failedOn(v *fsm.View, w *fsm.Workload) string {
	id := w.Failure.InstanceID
	if s, live := v.Instance(id); live {
		return nameOf(s.Identity)
	}
	if w.Last != nil && w.Last.InstanceID == id {
		return nameOf(w.Last.Identity)
	}
	events, _ := v.Events(fsm.EventID{Revision: w.Failure.Revision})
	for e := range events {
		if e.ID.Revision != w.Failure.Revision {
			break
		}
		if e.Who.InstanceID == id {
			return nameOf(e.Who)
		}
	}
	return id
}

// lastRun returns the latest run of a job that matches, or nil.
func lastRun(v *fsm.View, key string, matches func(*fsm.JobRun) bool) (last *fsm.JobRun) {
	if job, ok := v.Job(key); ok {
		for r := range job.Recent() {
			if matches(r) {
				last = r
			}
		}
	}
	return last
}

// OutcomeNoPlan is what a planner that fails records in the job named after its lease. It is
// stored in the replicated state.
const OutcomeNoPlan = "no_plan"

// PlannerError returns the error last recorded by the group's current planner, or "" if planning
// works.
func PlannerError(v *fsm.View, group string) string {
	if l, planned := v.Lease(fsm.PlannerKey(group)); planned {
		if r := lastRun(v, l.Key, func(r *fsm.JobRun) bool { return r.Token == l.Token }); r != nil && r.Outcome == OutcomeNoPlan {
			return r.Detail
		}
	}
	return ""
}

// FailedSchedule returns the finding for the schedule with the given lease key, if its last run
// failed or was lost. A run that a deploy has interrupted does not count if it is started again.
func FailedSchedule(v *fsm.View, key string) (_ Finding, ok bool) {
	r := lastRun(v, key, func(r *fsm.JobRun) bool {
		repeats := interruption.Repeats(r.Scheduled) && !runsAtMostOnce(v, key)
		return r.Outcome != fsm.OutcomeStarted && r.Outcome != fsm.OutcomeSkipped && !repeats
	})
	switch {
	case r == nil:
	case r.Outcome == fsm.OutcomeFailed:
		summary := "its last run failed on " + nameOf(r.Who)
		if job, _ := v.Job(key); job.Schedule.GetFailedRun() != nil {
			summary += ", and its retry is due at " + time.Unix(0, job.Schedule.RetryAt).UTC().Format(time.RFC3339)
		} else if lastRun(v, key, isOpenRetry) != nil {
			summary += ", and its retry is running"
		}
		return Failed(key, summary, r.Detail, r.EndedAt), true
	case r.Scheduled.GetInterrupted():
		why := "a drain or shutdown interrupted it"
		if earlier := r.Scheduled.Interruptions; earlier > 0 {
			why += fmt.Sprintf(" %d times", earlier+1)
		}
		return Failed(key, "its last run was lost on "+nameOf(r.Who), why, r.EndedAt), true
	case r.Outcome == fsm.OutcomeLost:
		return Failed(key, "its last run was lost on "+nameOf(r.Who), "the lease ended before the run did", r.EndedAt), true
	}
	return Finding{}, false
}

// runsAtMostOnce reports whether the schedule with the given lease key is declared to start no run again.
func runsAtMostOnce(v *fsm.View, key string) bool {
	g, ok := v.Group(fsm.SchedulesGroup)
	if !ok {
		return false
	}
	spec, ok := g.Wanted(strings.TrimPrefix(key, fsm.SchedulesGroup+"/"))
	return ok && slices.ContainsFunc(spec.Labels, func(l fsm.Label) bool { return l.Key == interruption.AtMostOnceLabel })
}

// ScheduleDeclared reports whether any instance declares the schedule.
func ScheduleDeclared(v *fsm.View, name string) bool {
	g, ok := v.Group(fsm.SchedulesGroup)
	if ok {
		_, ok = g.Wanted(name)
	}
	return ok
}

// examineRetries returns the findings for pending retries of schedules that no replica declares.
func (f Facts) examineRetries() (all []Finding) {
	prefix := fsm.WorkloadKey(fsm.SchedulesGroup, "")
	for job := range f.View.Jobs(prefix, "") {
		if name := strings.TrimPrefix(job.Key, prefix); job.Schedule.GetFailedRun() != nil && !ScheduleDeclared(f.View, name) {
			all = append(all, f.Unowned(job.Key, "its retry cannot run, because no replica declares the schedule; declare it again, or discard the retry with miwnode forget "+name))
		}
	}
	return all
}

func isOpenRetry(r *fsm.JobRun) bool {
	return r.Outcome == fsm.OutcomeStarted && r.Scheduled.GetAttempt() > 1
}
