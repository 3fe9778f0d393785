package operate

import (
	"cmp"
	"context"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/describe"
	"github.com/miwnode/miwnode/cmd/miwnode/internal/lookup"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

func TriggerCommand(a *cli.App) *cobra.Command {
	var due string
	var repeats time.Time
	var wait cli.WaitFlag
	cmd := scheduleAction(a, &cobra.Command{
		Use: "trigger NAME", Short: "Run a schedule now, or repeat a due time",
		Long: `Run a schedule once, now, in addition to its due times. Without --wait, the command
returns when the request is recorded; miwnode schedules NAME shows the outcome.

If a run is in progress, the triggered one starts after it. Several triggers that
arrive before it starts make one run. If a failed run waits for its retry, a trigger
starts that retry instead. A paused schedule cannot be triggered.

With --due, the run gets that past due time of the expression or of a listed run,
even if it has succeeded before. It starts after any pending retry. It is refused
while another trigger is pending, and until that time has run or been skipped.

With --wait, the command waits through retries and outages until the last attempt has
ended. The exit code is 0 if that attempt succeeded, 1 if it failed and 75 if it was
lost. It is also 1 if a pause keeps an attempt from starting. A timeout or a signal
ends only the wait, not the run.`,
		Example: `  miwnode trigger report
  miwnode trigger report --due 2027-01-31T06:00:00Z
  for d in 29 30 31; do miwnode trigger report --due 2027-01-${d}T06:00:00Z --wait || break; done`,
		PreRunE: func(cmd *cobra.Command, _ []string) (err error) {
			due = strings.Replace(strings.TrimSpace(due), " ", "T", 1) // as in the tables
			if repeats, err = time.Parse(time.RFC3339, due); err != nil && cmd.Flags().Changed("due") {
				return cli.UsageError(cmd, "--due must be a time with its zone, such as 2027-01-31T06:00:00Z or 2027-01-31T07:00:00+01:00")
			}
			return wait.Check(cmd)
		},
	}, func(cmd *cobra.Command, c *admin.Client, path string, req wire.ScheduleRequest) (string, error) {
		if due != "" {
			req.Due = &due
		}
		trigger := admin.Request{Method: "POST", Path: path + "/trigger", Body: req}
		if wait.Text != "" {
			before, err := readSchedule(cmd.Context(), a, c, path)
			if err == nil {
				_, err = a.Call(cmd.Context(), c, trigger, nil)
			}
			if err != nil {
				return "", err
			}
			return awaitRun(cmd.Context(), a, c, path, newTriggeredRun(before, repeats), wait)
		}
		// This request only chooses the message, so it must not delay the error of the trigger.
		brief, cancel := context.WithTimeout(cmd.Context(), time.Second)
		defer cancel()
		var before wire.Schedule
		_, _ = a.Call(brief, c, admin.Request{Method: "GET", Path: path}, &before)
		done := "triggered"
		switch retry := describe.PendingRetry(before); {
		case due != "" && retry != "":
			done = "triggered for " + due + ", after the pending retry"
		case due != "":
			done = "triggered for " + due
		case retry != "":
			done = "triggered " + retry
		}
		_, err := a.Call(cmd.Context(), c, trigger, nil)
		return done + " (see miwnode schedules " + cmd.Flags().Arg(0) + " for the outcome)", err
	})
	cmd.Flags().StringVar(&due, "due", "", "repeat this past due `time`, in RFC 3339 format or as miwnode schedules prints it")
	wait.Declare(cmd, "wait for the run and exit with its outcome; --wait=1h sets a timeout")
	return cmd
}

func ForgetCommand(a *cli.App) *cobra.Command {
	return scheduleAction(a, &cobra.Command{
		Use: "forget NAME", Short: "Delete the record of a schedule",
		Long: `Delete the runs and totals of a schedule, and the record of which times it has passed.
Use it for a schedule that was removed or renamed. It also drops a pending retry.

A schedule that is still declared starts anew from the present time. That revives one
whose next run is far in the future because a clock was wrong. The times that it
started under the wrong clock will then be started again when they come.`,
		Example: "  miwnode forget old-report",
	}, func(cmd *cobra.Command, c *admin.Client, path string, req wire.ScheduleRequest) (string, error) {
		_, err := a.Call(cmd.Context(), c, admin.Request{Method: "DELETE", Path: path, Body: req}, nil)
		return "record deleted", err
	})
}

// scheduleAction completes a command about one schedule. send gets its API path, and returns what it has done.
func scheduleAction(a *cli.App, cmd *cobra.Command, send func(*cobra.Command, *admin.Client, string, wire.ScheduleRequest) (string, error)) *cobra.Command {
	var by string
	cmd.Args, cmd.ValidArgsFunction = cli.ExactArgs(1, "NAME (a schedule; see miwnode schedules)"), lookup.CompleteSchedules(a)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if err := cli.CheckByAndReason(cmd, by, ""); err != nil {
			return err
		}
		c, err := a.Client(cmd)
		if err != nil {
			return err
		}
		defer c.Close()
		done, err := send(cmd, c, lookup.SchedulePath(cmd.Context(), a, c, args[0]), wire.ScheduleRequest{By: cmp.Or(by, a.Author())})
		if err != nil {
			return err
		}
		return a.PrintLine("%s: %s", args[0], done)
	}
	cmd.Flags().StringVar(&by, "by", "", "author to record (default: user@host)")
	return cmd
}
