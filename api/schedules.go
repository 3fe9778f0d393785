package api

import (
	"net/http"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/app/schedule"
	"github.com/miwnode/miwnode/internal/base/metric"
	"github.com/miwnode/miwnode/internal/shared/schedulemetrics"
	"github.com/miwnode/miwnode/internal/wire"
	"github.com/miwnode/miwnode/node"
)

// schedules lists the schedules without their recent runs.
func (c *call) schedules() (any, int, error) {
	view, age, err := c.read()
	if err != nil {
		return nil, 0, err
	}
	resp := wire.Schedules{Revision: view.Revision(), Age: age, Schedules: []wire.Schedule{}}
	occupancy := schedule.NewOccupancy(view, time.Now())
	for s := range c.h.describer.List(view, c.query["after"]) {
		if len(resp.Schedules) == c.limit {
			resp.Next = resp.Schedules[c.limit-1].Name
			break
		}
		resp.Schedules = append(resp.Schedules, scheduleOf(s, occupancy))
	}
	return resp, http.StatusOK, nil
}

// schedule returns one schedule with its recent runs.
func (c *call) schedule() (any, int, error) {
	view, age, err := c.read()
	if err != nil {
		return nil, 0, err
	}
	s, err := c.describeSchedule(view)
	if err != nil {
		return nil, 0, err
	}
	resp := scheduleOf(s, schedule.NewOccupancy(view, time.Now()))
	resp.Revision, resp.Age, resp.Recent = view.Revision(), age, jobOf(s.Job).Recent
	resp.RetryLost = s.RetriesLost(view)
	return resp, http.StatusOK, nil
}

func (c *call) describeSchedule(view *fsm.View) (schedule.Status, error) {
	s, ok := schedule.Describe(view, c.r.PathValue("name"))
	if !ok {
		return s, fsm.Errorf(fsm.CodeNotFound, "there is no schedule %q", c.r.PathValue("name"))
	}
	return s, nil
}

// triggerSchedule asks the owner of a schedule for a run.
func (c *call) triggerSchedule(req wire.ScheduleRequest) (_ any, _ int, err error) {
	op := &fsm.TriggerSchedule{Name: c.r.PathValue("name"), By: req.By}
	if req.Due != nil {
		if op.Due, err = c.repeatedDue(*req.Due); err != nil {
			return nil, 0, err
		}
	}
	return c.proposeAndAccept(http.StatusAccepted, op)
}

// repeatedDue returns a due time of the schedule in Unix seconds. The state machine checks that it
// has passed, but cannot read the expression.
func (c *call) repeatedDue(text string) (int64, error) {
	due, err := time.Parse(time.RFC3339, text)
	if err != nil {
		return 0, invalid("due is %.100q, must be a time with its zone, such as 2027-01-31T06:00:00Z", text)
	}
	view, _, err := c.readAt(c.context(), node.Linearizable)
	if err != nil {
		return 0, err
	}
	s, err := c.describeSchedule(view)
	if err != nil {
		return 0, err
	}
	return due.Unix(), s.CheckDue(due)
}

// deleteSchedule deletes the record of a schedule.
func (c *call) deleteSchedule(req wire.ScheduleRequest) (any, int, error) {
	if req.Due != nil {
		return nil, 0, invalid("due applies only to a trigger")
	}
	return c.proposeAndAccept(http.StatusOK, &fsm.DeleteSchedule{Name: c.r.PathValue("name"), By: req.By})
}

func scheduleOf(s schedule.Status, o *schedule.Occupancy) wire.Schedule {
	st := s.Job.Schedule
	out := wire.Schedule{
		Name: s.Name, Expression: st.Expression, Zone: st.Zone, Status: scheduleStatus(s, o), Pause: markOf(s.Pause),
		TriggeredAt: timestamp(st.TriggeredAt), TriggeredDue: dueTime(st.TriggeredDue), RetryAt: timestamp(st.RetryAt),
		NextDue: s.Next.UTC(), LastSuccessAt: timestamp(st.LastSuccessAt),
		Counts: map[string]uint64{fsm.OutcomeSucceeded: st.Succeeded, fsm.OutcomeFailed: st.Failed, fsm.OutcomeLost: st.Lost, fsm.OutcomeSkipped: st.Skipped},
	}
	if s.Owner != nil {
		out.Owner, out.NodeID = s.Owner.InstanceID, s.Owner.NodeID
	}
	if s.Last != nil {
		out.LastRun = new(jobRunOf(s.Last))
	}
	if s.LastOutcome != nil {
		out.LastOutcome = new(jobRunOf(s.LastOutcome))
	}
	return out
}

func scheduleStatus(s schedule.Status, o *schedule.Occupancy) string {
	switch {
	case s.Stuck:
		return "stuck"
	case s.Pause != nil && s.Declared:
		return "paused"
	case s.Last != nil && s.Last.Outcome == fsm.OutcomeStarted:
		return "running"
	case !s.Declared:
		return "undeclared"
	case s.Owner == nil:
		return "unassigned"
	case o.Waiting(s):
		return "waiting"
	case s.Job.Schedule.FailedRun != nil:
		return "retrying"
	}
	return "idle"
}

// dueOf returns the due time of a run, or zero if r is nil.
func dueOf(r *fsm.ScheduledRun) time.Time {
	if r == nil {
		return time.Time{}
	}
	return schedule.Due(r)
}

// dueTime converts Unix seconds like timestamp.
func dueTime(seconds int64) time.Time { return timestamp(seconds * int64(time.Second)) }

var (
	descNextDue = metric.Gauge("miw_schedule_next_due_timestamp_seconds",
		"First due time of a schedule that is neither started nor skipped. Absent while it is paused or undeclared.", "schedule")
	descScheduleStatus = metric.Gauge("miw_schedule_status", "1 for the current status of a schedule.", "schedule", "status")
)

// collectSchedules collects the metrics of schedules that the node cannot compute, because it
// does not read expressions.
func (h *handler) collectSchedules(out metric.Scrape) {
	view := h.node.View()
	occupancy := schedule.NewOccupancy(view, time.Now())
	for name := range schedulemetrics.Exported(view) {
		s, _ := h.describer.Describe(view, name)
		out.Add(descScheduleStatus, 1, s.Name, scheduleStatus(s, occupancy))
		if !s.Next.IsZero() {
			out.Add(descNextDue, float64(s.Next.Unix()), s.Name)
		}
	}
}
