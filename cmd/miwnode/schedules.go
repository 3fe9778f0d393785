package main

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/wire"
)

func (a *app) schedulesCommand() *cobra.Command {
	var page paging
	one := false
	cmd := a.newReadCommand(readCommand{
		use: "schedules [NAME]", short: "List schedules, or show the recent runs of one",
		long: `List the schedules with their last and next run. With a name, show the recent runs
of that schedule, and the due times that were skipped and why. Times are in UTC.

A schedule is a workload of the group "schedules", so miwnode pause, resume, move,
pin and why take its name. miwnode trigger runs it now.`,
		example: `  miwnode schedules
  miwnode schedules report
  miwnode schedules -o json`,
		args: atMostOne, flags: page.flags,
		find: func(ctx context.Context, c *admin.Client, args []string) (string, url.Values, error) {
			if one = len(args) == 1; one {
				return a.schedulePath(ctx, c, args[0]), url.Values{}, nil
			}
			return "/v1/schedules", page.query(), nil
		},
		show: func(raw []byte) error {
			if one {
				return decoded(a.showSchedule)(raw)
			}
			return decoded(func(resp wire.Schedules) error { return a.showSchedules(resp, page) })(raw)
		},
	})
	cmd.ValidArgsFunction = a.completeSchedules
	return cmd
}

// schedulePath returns the API path of a schedule. Like the commands for workloads, it also
// accepts the key schedules/NAME.
func (a *app) schedulePath(ctx context.Context, c *admin.Client, name string) string {
	path := "/v1/schedules/" + url.PathEscape(name)
	if short, isKey := strings.CutPrefix(name, fsm.SchedulesGroup+"/"); isKey && short != "" {
		if _, err := a.call(ctx, c, admin.Request{Method: "GET", Path: path}, nil); fsm.CodeOf(err) == fsm.CodeNotFound {
			return "/v1/schedules/" + url.PathEscape(short)
		}
	}
	return path
}

func (a *app) showSchedules(resp wire.Schedules, page paging) error {
	switch {
	case len(resp.Schedules) == 0 && page.after != "":
		return a.printEndOfList(page)
	case len(resp.Schedules) == 0:
		return a.printLine("No schedules. Declare them with miwnode start --crontab FILE, or with App.Schedule in Go.")
	}
	t := newTable(a.stdout, "SCHEDULE", "STATUS", "NODE", "LAST RUN", "OUTCOME", "NEXT RUN", "ZONE", "EXPRESSION")
	for _, s := range sortedByName(resp.Schedules, func(s wire.Schedule) string { return s.Name }) {
		var last wire.JobRun
		if s.LastRun != nil {
			last = *s.LastRun
		}
		next := s.NextDue
		if !next.IsZero() { // a paused schedule starts no retry either
			next = cmp.Or(s.RetryAt, next)
		}
		t.row(s.Name, s.Status, s.NodeID, wholeSeconds(last.At), last.Outcome, wholeSeconds(next), s.Zone, s.Expression)
	}
	return a.flushPage(t, resp.Next)
}

func (a *app) showSchedule(s wire.Schedule) error {
	status := s.Status
	switch key := fsm.WorkloadKey(fsm.SchedulesGroup, s.Name); {
	case s.Status == "paused":
		if s.Pause.By != "" {
			status += " by " + s.Pause.By
		}
		if s.Pause.Reason != "" {
			status += ": " + s.Pause.Reason
		}
		status += " (see miwnode resume " + key + ")"
	case s.Status == "stuck":
		status += " on " + s.NodeID + " (see miwnode why " + key + ")"
	case s.Status == "unassigned":
		status += " (see miwnode why " + key + ")"
	case s.Status == "undeclared":
		status += " (no running instance has this schedule; see miwnode forget)"
	default:
		status += " on " + s.NodeID
	}
	t := newTable(a.stdout, "Schedule:", s.Name)
	t.row("Expression:", s.Expression)
	t.row("Zone:", s.Zone)
	t.row("Status:", status)
	if !s.TriggeredDue.IsZero() {
		t.row("Triggered:", wholeSeconds(s.TriggeredAt)+" to repeat "+wholeSeconds(s.TriggeredDue)+", not started yet")
	} else if !s.TriggeredAt.IsZero() {
		t.row("Triggered:", wholeSeconds(s.TriggeredAt)+", not started yet")
	}
	next := wholeSeconds(s.NextDue)
	if retry := pendingRetry(s); retry != "" {
		t.row("Retry:", wholeSeconds(s.RetryAt)+", "+retry)
		if next != "" && s.NextDue.Before(s.RetryAt) {
			next = "after the retry (due " + next + ")"
		}
	}
	t.row("Next run:", next)
	t.row("Last success:", wholeSeconds(s.LastSuccessAt))
	var counts []string
	for _, outcome := range []string{fsm.OutcomeSucceeded, fsm.OutcomeFailed, fsm.OutcomeLost, fsm.OutcomeSkipped} {
		counts = append(counts, fmt.Sprintf("%d %s", s.Counts[outcome], outcome))
	}
	t.row("Total:", strings.Join(counts, ", "))
	if err := t.flush(); err != nil || len(s.Recent) == 0 {
		return err
	}
	fmt.Fprintln(a.stdout)
	return a.showScheduledRuns(s.Recent)
}

// pendingRetry describes the attempt that a schedule waits for, or returns "".
func pendingRetry(s wire.Schedule) string {
	if s.RetryAt.IsZero() || s.LastRun == nil {
		return ""
	}
	return fmt.Sprintf("attempt %d of the run due at %s", s.LastRun.Attempt+1, wholeSeconds(s.LastRun.Due))
}

// showScheduledRuns prints the runs and skips of a schedule.
func (a *app) showScheduledRuns(runs []wire.JobRun) error {
	t := newTable(a.stdout, "DUE", "STARTED", "TOOK", "OUTCOME", "ATTEMPT", "NODE", "DETAIL")
	for _, r := range runs {
		if r.Skipped > 0 {
			detail := r.Detail
			if r.Skipped > 1 {
				detail = fmt.Sprintf("%d times since %s: %s", r.Skipped, wholeSeconds(r.FirstSkipped), detail)
			}
			t.row(wholeSeconds(r.Due), "", "", r.Outcome, "", r.NodeID, detail)
			continue
		}
		var took any = ""
		if !r.EndedAt.IsZero() {
			took = r.EndedAt.Sub(r.At)
		}
		due := wholeSeconds(r.Due)
		if r.Manual {
			due += " (manual)"
		}
		t.row(due, r.At, took, r.Outcome, r.Attempt, r.NodeID, r.Detail)
	}
	return t.flush()
}

// wholeSeconds formats a time like a table does, without the fraction. It returns "" for the
// zero time.
func wholeSeconds(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.UTC().Format("2006-01-02 15:04:05Z")
}
