package main

import (
	"cmp"
	"context"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

func (a *app) historyCommand() *cobra.Command {
	var page paging
	var key string
	var since uint64
	var noLocks bool
	var ending func(wire.HistoryEntry) (ended, by, reason string)
	return a.newReadCommand(readCommand{
		use: "history", short: "Show past lease holders and the downtime between them",
		long: `Show the grants of each key, oldest first.

DOWNTIME is how long the work was not running before the grant: from the end of the
last run under an earlier grant to the start of the first run under this one. The
wait between two healthy runs does not count.

  4.2ms    measured by both holders
  <=12.4s  at most this: the earlier holder died, or could not tell when its work
           stopped; counted from when it was last known to be working
  >=20µs   at least this: a client (exec, HTTP) was one of the holders, and only its
           grant or release is known
  idle     none: nobody wanted the key, as between two uses of a lock
  unknown  the run has not started, or a start or stop was not recorded

LEASE GAP is the time for which the key had no holder before the grant. It is 0s when
the key passes straight to a waiter, even if the earlier holder died long before.

Both are "-" if no earlier grant is known.`,
		example: `  miwnode history
  miwnode history --no-locks
  miwnode history --key mailer --limit 5`,
		flags: func(cmd *cobra.Command) {
			page.flags(cmd)
			cmd.Flags().StringVar(&key, "key", "", "show only this key, or the worker with this name or ID")
			a.completeFlag(cmd, "key", a.completeKeys)
			cmd.Flags().Uint64Var(&since, "since", 0, "show only grants that began or ended after this revision")
			cmd.Flags().BoolVar(&noLocks, "no-locks", false, "leave out locks that were held for less than a minute")
		},
		find: func(ctx context.Context, c *admin.Client, _ []string) (string, url.Values, error) {
			ending = a.grantEndings(ctx, c)
			q := page.query()
			if key != "" {
				meant, err := a.leaseKey(ctx, c, "grants", key)
				if err != nil {
					return "", nil, err
				}
				q.Set("key", meant)
			}
			if since != 0 {
				q.Set("since", strconv.FormatUint(since, 10))
			}
			if noLocks {
				q.Set("locks", "false")
			}
			return "/v1/history", q, nil
		},
		show: decoded(func(resp wire.History) error {
			switch {
			case len(resp.Entries) == 0 && noLocks:
				return a.printLine("No history. Omit --no-locks to include short locks.")
			case len(resp.Entries) == 0 && key != "":
				return a.printLine("No history of %q: it was not granted%s. The key of a workload or a schedule is GROUP/WORKLOAD or schedules/NAME.", key, map[bool]string{true: " after that revision"}[since != 0])
			case len(resp.Entries) == 0 && since != 0:
				return a.printLine("No history after revision %d: no grant began or ended.", since)
			case len(resp.Entries) == 0:
				return a.printLine("No history: no lease has been granted yet.")
			}
			t := newTable(a.stdout, "KEY", "TOKEN", "HOLDER", "NODE", "FROM", "UNTIL", "ENDED", "LEASE GAP", "DOWNTIME", "BY", "REASON")
			for _, e := range resp.Entries {
				ended, by, reason := ending(e)
				name := cmp.Or(e.Name, shortID(e.InstanceID))
				t.row(e.Key, e.Token, name, e.NodeID, e.GrantedAt, e.EndedAt, ended, leaseGap(e), downtimeText(e), by, reason)
			}
			if err := t.flush(); err != nil {
				return err
			}
			if resp.Next != "" {
				_ = a.printLine("For older entries, add --after %s", resp.Next)
			}
			return nil
		}),
	})
}

// grantEndings returns a grantEnding that also knows why the grant of a worker ended. The history
// says "unwanted" whether the worker failed, stopped or was deleted.
func (a *app) grantEndings(ctx context.Context, c *admin.Client) func(wire.HistoryEntry) (ended, by, reason string) {
	var recent wire.RecentEvents
	var failed wire.Workers
	load := sync.OnceFunc(func() { // after an error, the cause is unknown
		q := url.Values{"type": {"worker.failed,worker.stopped,worker.deleted"}, "limit": {"1000"}}
		_, _ = a.call(ctx, c, admin.Request{Method: "GET", Path: "/v1/events/recent", Query: q}, &recent)
		_, _ = a.call(ctx, c, admin.Request{Method: "GET", Path: "/v1/workers", Query: url.Values{"state": {"failed"}}}, &failed)
	})
	return func(e wire.HistoryEntry) (ended, by, reason string) {
		if ended, by, reason = grantEnding(e); ended != "unwanted" || !strings.HasPrefix(e.Key, fsm.WorkerKey("")) {
			return ended, by, reason
		}
		load()
		return workerEnding(e, recent.Events, failed.Workers)
	}
}

// workerEnding finds the end of a grant among the events that ended the work of a worker. The
// cluster drops old events, but a failed worker that has not changed since still has its failure.
func workerEnding(e wire.HistoryEntry, events []wire.Event, failed []wire.Worker) (ended, by, reason string) {
	for _, v := range slices.Backward(events) {
		if v.Key == e.Key && v.Revision <= e.EndedRevision {
			return strings.TrimPrefix(v.Type, "worker."), v.By, cmp.Or(v.Error, &wire.WorkerError{}).Message
		}
	}
	for _, w := range failed {
		if workerKey(w) == e.Key && w.Error != nil && !w.ChangedAt.After(e.EndedAt) {
			return "failed", "", w.Error.Message
		}
	}
	return "ended", "", "the worker stopped, failed or was deleted"
}

// grantEnding returns how a grant ended, who requested that, and why.
func grantEnding(e wire.HistoryEntry) (ended, by, reason string) {
	switch {
	case e.EndedAt.IsZero():
		return "still held", e.By, e.Reason
	case e.EndReason == "slept": // not an end, but a note of how long the holder's host was suspended
		return e.Reason, e.By, ""
	case e.EndReason == "moved" && e.By == fsm.ByPause: // paused, not moved
		return "paused", "", e.Reason
	case e.EndReason == "moved" && e.By == fsm.ByGroup && e.Reason == "unwanted": // no longer wanted, not moved
		return "unwanted", "", ""
	}
	return e.EndReason, e.By, e.Reason
}

// leaseGap returns the time for which the key had no holder before the grant, or "" if no
// earlier grant is known.
func leaseGap(e wire.HistoryEntry) string {
	if e.FormerToken == 0 {
		return ""
	}
	return cli.ShortDuration(time.Duration(e.Gap))
}

// downtimeText returns how long the work was not running before the grant, or "" if no earlier
// grant is known.
func downtimeText(e wire.HistoryEntry) string {
	switch {
	case e.FormerToken == 0:
		return ""
	case e.DowntimeKind == fsm.DowntimeIdle.String():
		return "idle"
	case e.Downtime == nil:
		return "unknown"
	case e.DowntimeKind == fsm.DowntimeAtMost.String():
		return "<=" + roundUp(time.Duration(*e.Downtime)).String()
	case e.DowntimeKind == fsm.DowntimeAtLeast.String():
		return ">=" + cli.ShortDuration(time.Duration(*e.Downtime))
	}
	return cli.ShortDuration(time.Duration(*e.Downtime))
}

// roundUp shortens an upper bound for display, without making it smaller.
func roundUp(d time.Duration) time.Duration {
	unit := 100 * time.Millisecond
	if d >= time.Minute {
		unit = time.Second
	}
	return (d + unit - 1).Truncate(unit)
}
