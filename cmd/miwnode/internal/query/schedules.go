package query

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"strings"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/describe"
	"github.com/miwnode/miwnode/cmd/miwnode/internal/lookup"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

func SchedulesCommand(a *cli.App) *cobra.Command {
	var page cli.Paging
	one := false
	cmd := a.NewReadCommand(cli.ReadCommand{
		Use: "schedules [NAME]", Short: "List schedules, or show the recent runs of one",
		Long: `List the schedules with their last and next run. With a name, show the recent runs
of that schedule, and the due times that were skipped and why. Times are in UTC.

A schedule is a workload of the group "schedules", so miwnode pause, resume, move,
pin and why take its name. miwnode trigger runs it now.`,
		Example: `  miwnode schedules
  miwnode schedules report
  miwnode schedules -o json`,
		Args: cli.AtMostOne, Flags: page.Flags,
		Find: func(ctx context.Context, c *admin.Client, args []string) (string, url.Values, error) {
			if one = len(args) == 1; one {
				return lookup.SchedulePath(ctx, a, c, args[0]), url.Values{}, nil
			}
			return "/v1/schedules", page.Query(), nil
		},
		Show: func(raw []byte) error {
			if one {
				return cli.Decoded(func(s wire.Schedule) error { return showSchedule(a, s) })(raw)
			}
			return cli.Decoded(func(resp wire.Schedules) error { return showSchedules(a, resp, page) })(raw)
		},
	})
	cmd.ValidArgsFunction = lookup.CompleteSchedules(a)
	return cmd
}

func showSchedules(a *cli.App, resp wire.Schedules, page cli.Paging) error {
	switch {
	case len(resp.Schedules) == 0 && page.After != "":
		return a.PrintEndOfList(page)
	case len(resp.Schedules) == 0:
		return a.PrintLine("No schedules. Declare them with miwnode start --crontab FILE, or with App.Schedule in Go.")
	}
	t := cli.NewTable(a.Stdout, "SCHEDULE", "STATUS", "NODE", "LAST RUN", "OUTCOME", "NEXT RUN", "ZONE", "EXPRESSION")
	for _, s := range cli.SortedByName(resp.Schedules, func(s wire.Schedule) string { return s.Name }) {
		var last wire.JobRun
		if s.LastRun != nil {
			last = *s.LastRun
		}
		next := s.NextDue
		if !next.IsZero() { // a paused schedule starts no retry either
			next = cmp.Or(s.RetryAt, next)
		}
		t.Row(s.Name, s.Status, s.NodeID, describe.WholeSeconds(last.At), last.Outcome, describe.WholeSeconds(next), s.Zone, s.Expression)
	}
	return a.FlushPage(t, resp.Next)
}

func showSchedule(a *cli.App, s wire.Schedule) error {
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
	case s.Status == "waiting":
		status += " on " + s.NodeID + " (other runs of its set have reached MaxConcurrent)"
	case s.Status == "unassigned":
		status += " (see miwnode why " + key + ")"
	case s.Status == "undeclared":
		status += " (no running instance has this schedule; see miwnode forget)"
	default:
		status += " on " + s.NodeID
	}
	t := cli.NewTable(a.Stdout, "Schedule:", s.Name)
	t.Row("Expression:", s.Expression)
	t.Row("Zone:", s.Zone)
	t.Row("Status:", status)
	if !s.TriggeredDue.IsZero() {
		t.Row("Triggered:", describe.WholeSeconds(s.TriggeredAt)+" to repeat "+describe.WholeSeconds(s.TriggeredDue)+", not started yet")
	} else if !s.TriggeredAt.IsZero() {
		t.Row("Triggered:", describe.WholeSeconds(s.TriggeredAt)+", not started yet")
	}
	next := describe.WholeSeconds(s.NextDue)
	if retry := describe.PendingRetry(s); retry != "" {
		t.Row("Retry:", describe.WholeSeconds(s.RetryAt)+", "+retry)
		if next != "" && s.NextDue.Before(s.RetryAt) {
			next = "after the retry (due " + next + ")"
		}
	}
	t.Row("Next run:", next)
	t.Row("Last success:", describe.WholeSeconds(s.LastSuccessAt))
	var counts []string
	for _, outcome := range []string{fsm.OutcomeSucceeded, fsm.OutcomeFailed, fsm.OutcomeLost, fsm.OutcomeSkipped} {
		counts = append(counts, fmt.Sprintf("%d %s", s.Counts[outcome], outcome))
	}
	t.Row("Total:", strings.Join(counts, ", "))
	if err := t.Flush(); err != nil || len(s.Recent) == 0 {
		return err
	}
	fmt.Fprintln(a.Stdout)
	return showScheduledRuns(a, s.Recent)
}

// showScheduledRuns prints the runs and skips of a schedule.
func showScheduledRuns(a *cli.App, runs []wire.JobRun) error {
	t := cli.NewTable(a.Stdout, "DUE", "STARTED", "TOOK", "OUTCOME", "ATTEMPT", "NODE", "DETAIL")
	for _, r := range runs {
		if r.Skipped > 0 {
			detail := r.Detail
			if r.Skipped > 1 {
				detail = fmt.Sprintf("%d times since %s: %s", r.Skipped, describe.WholeSeconds(r.FirstSkipped), detail)
			}
			t.Row(describe.WholeSeconds(r.Due), "", "", r.Outcome, "", r.NodeID, detail)
			continue
		}
		var took any = ""
		if !r.EndedAt.IsZero() {
			took = r.EndedAt.Sub(r.At)
		}
		due := describe.WholeSeconds(r.Due)
		if r.Manual {
			due += " (manual)"
		}
		t.Row(due, r.At, took, r.Outcome, r.Attempt, r.NodeID, r.Detail)
	}
	return t.Flush()
}
