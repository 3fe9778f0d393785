package query

import (
	"cmp"
	"context"
	"net/url"
	"strings"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

func JobsCommand(a *cli.App) *cobra.Command {
	var page cli.Paging
	var prefix string
	key := ""
	return a.NewReadCommand(cli.ReadCommand{
		Use: "jobs [KEY]", Short: "List recorded jobs, or show the recent executions of one",
		Example: `  miwnode jobs
  miwnode jobs nightly
  miwnode jobs --prefix reports/ -o json`,
		Args: cli.AtMostOne,
		Flags: func(cmd *cobra.Command) {
			page.Flags(cmd)
			cmd.Flags().StringVar(&prefix, "prefix", "", "show only keys with this prefix")
		},
		Find: func(_ context.Context, _ *admin.Client, args []string) (string, url.Values, error) {
			q := page.Query()
			if len(args) == 1 {
				key = args[0]
				q.Set("key", key)
			}
			cli.SetIfGiven(q, "prefix", prefix)
			return "/v1/jobs", q, nil
		},
		Show: cli.Decoded(func(resp wire.Jobs) error {
			switch {
			case key != "" && len(resp.Jobs) == 1:
				return showJob(a, resp.Jobs[0])
			case len(resp.Jobs) == 0 && page.After != "":
				return a.PrintEndOfList(page)
			case len(resp.Jobs) == 0 && prefix != "":
				return a.PrintLine("No job with the prefix %q was recorded.", prefix)
			case len(resp.Jobs) == 0:
				return a.PrintLine("No jobs were recorded. Schedules record their runs as jobs, and programs record others with Lease.Record or POST /v1/jobs/record.")
			}
			t := cli.NewTable(a.Stdout, "JOB", "TOTAL", "LAST", "OUTCOME", "BY", "NODE", "KIND")
			for _, j := range cli.SortedByName(resp.Jobs, func(j wire.Job) string { return j.Key }) {
				outcome := ""
				if n := len(j.Recent); n > 0 {
					outcome = j.Recent[n-1].Outcome
				}
				t.Row(j.Key, j.Total, j.LastAt, outcome, j.Owner, j.NodeID, jobKind(j.Key))
			}
			return a.FlushPage(t, resp.Next)
		}),
	})
}

// jobKind returns what records the job with the given key.
func jobKind(key string) string {
	switch {
	case isInternalKey(key):
		return "internal"
	case strings.HasPrefix(key, fsm.SchedulesGroup+"/"):
		return "schedule"
	}
	return "job"
}

func showJob(a *cli.App, j wire.Job) error {
	if len(j.Recent) > 0 && !j.Recent[len(j.Recent)-1].Due.IsZero() {
		return showScheduledRuns(a, j.Recent)
	}
	if j.Total == 0 {
		return a.PrintLine("%q was never recorded.", j.Key)
	}
	if err := a.PrintLine("%s: %s, showing the last %d:", j.Key, cli.Count(j.Total, "execution"), len(j.Recent)); err != nil {
		return err
	}
	t := cli.NewTable(a.Stdout, "FROM", "UNTIL", "OUTCOME", "BY", "NODE", "TOKEN", "DETAIL")
	for _, r := range j.Recent {
		t.Row(r.At, r.EndedAt, r.Outcome, cmp.Or(r.Name, r.InstanceID), r.NodeID, r.Token, r.Detail)
	}
	return t.Flush()
}
