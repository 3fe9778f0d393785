package main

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

func (a *app) jobsCommand() *cobra.Command {
	var page paging
	var prefix string
	key := ""
	return a.newReadCommand(readCommand{
		use: "jobs [KEY]", short: "List recorded jobs, or show the recent executions of one",
		example: `  miwnode jobs
  miwnode jobs nightly
  miwnode jobs --prefix reports/ -o json`,
		args: atMostOne,
		flags: func(cmd *cobra.Command) {
			page.flags(cmd)
			cmd.Flags().StringVar(&prefix, "prefix", "", "show only keys with this prefix")
		},
		find: func(_ context.Context, _ *admin.Client, args []string) (string, url.Values, error) {
			q := page.query()
			if len(args) == 1 {
				key = args[0]
				q.Set("key", key)
			}
			setIfGiven(q, "prefix", prefix)
			return "/v1/jobs", q, nil
		},
		show: decoded(func(resp wire.Jobs) error {
			switch {
			case key != "" && len(resp.Jobs) == 1:
				return a.showJob(resp.Jobs[0])
			case len(resp.Jobs) == 0 && page.after != "":
				return a.printEndOfList(page)
			case len(resp.Jobs) == 0 && prefix != "":
				return a.printLine("No job with the prefix %q was recorded.", prefix)
			case len(resp.Jobs) == 0:
				return a.printLine("No jobs were recorded. Schedules record their runs as jobs, and programs record others with Lease.Record or POST /v1/jobs/record.")
			}
			t := newTable(a.stdout, "JOB", "TOTAL", "LAST", "OUTCOME", "BY", "NODE", "KIND")
			for _, j := range sortedByName(resp.Jobs, func(j wire.Job) string { return j.Key }) {
				outcome := ""
				if n := len(j.Recent); n > 0 {
					outcome = j.Recent[n-1].Outcome
				}
				t.row(j.Key, j.Total, j.LastAt, outcome, j.Owner, j.NodeID, jobKind(j.Key))
			}
			return a.flushPage(t, resp.Next)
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

func (a *app) showJob(j wire.Job) error {
	if len(j.Recent) > 0 && !j.Recent[len(j.Recent)-1].Due.IsZero() {
		return a.showScheduledRuns(j.Recent)
	}
	if j.Total == 0 {
		return a.printLine("%q was never recorded.", j.Key)
	}
	if err := a.printLine("%s: %s, showing the last %d:", j.Key, cli.Count(j.Total, "execution"), len(j.Recent)); err != nil {
		return err
	}
	t := newTable(a.stdout, "FROM", "UNTIL", "OUTCOME", "BY", "NODE", "TOKEN", "DETAIL")
	for _, r := range j.Recent {
		t.row(r.At, r.EndedAt, r.Outcome, cmp.Or(r.Name, r.InstanceID), r.NodeID, r.Token, r.Detail)
	}
	return t.flush()
}
