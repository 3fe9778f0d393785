package query

import (
	"cmp"
	"context"
	"net/url"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/describe"
	"github.com/miwnode/miwnode/cmd/miwnode/internal/lookup"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

func HistoryCommand(a *cli.App) *cobra.Command {
	var page cli.Paging
	var key string
	var since uint64
	var noLocks bool
	var ending func(wire.HistoryEntry) (ended, by, reason string)
	return a.NewReadCommand(cli.ReadCommand{
		Use: "history", Short: "Show past lease holders and the downtime between them",
		Long: `Show the grants of each key, oldest first.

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
		Example: `  miwnode history
  miwnode history --no-locks
  miwnode history --key mailer --limit 5`,
		Flags: func(cmd *cobra.Command) {
			page.Flags(cmd)
			cmd.Flags().StringVar(&key, "key", "", "show only this key, or the worker with this name or ID")
			cli.CompleteFlag(cmd, "key", lookup.CompleteKeys(a))
			cmd.Flags().Uint64Var(&since, "since", 0, "show only grants that began or ended after this revision")
			cmd.Flags().BoolVar(&noLocks, "no-locks", false, "leave out locks that were held for less than a minute")
		},
		Find: func(ctx context.Context, c *admin.Client, _ []string) (string, url.Values, error) {
			ending = describe.GrantEndings(ctx, a, c)
			q := page.Query()
			if key != "" {
				meant, err := lookup.LeaseKey(ctx, a, c, "grants", key)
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
		Show: cli.Decoded(func(resp wire.History) error {
			switch {
			case len(resp.Entries) == 0 && noLocks:
				return a.PrintLine("No history. Omit --no-locks to include short locks.")
			case len(resp.Entries) == 0 && key != "":
				return a.PrintLine("No history of %q: it was not granted%s. The key of a workload or a schedule is GROUP/WORKLOAD or schedules/NAME.", key, map[bool]string{true: " after that revision"}[since != 0])
			case len(resp.Entries) == 0 && since != 0:
				return a.PrintLine("No history after revision %d: no grant began or ended.", since)
			case len(resp.Entries) == 0:
				return a.PrintLine("No history: no lease has been granted yet.")
			}
			t := cli.NewTable(a.Stdout, "KEY", "TOKEN", "HOLDER", "NODE", "FROM", "UNTIL", "ENDED", "LEASE GAP", "DOWNTIME", "BY", "REASON")
			for _, e := range resp.Entries {
				ended, by, reason := ending(e)
				name := cmp.Or(e.Name, cli.ShortID(e.InstanceID))
				t.Row(e.Key, e.Token, name, e.NodeID, e.GrantedAt, e.EndedAt, ended, leaseGap(e), describe.Downtime(e), by, reason)
			}
			if err := t.Flush(); err != nil {
				return err
			}
			if resp.Next != "" {
				_ = a.PrintLine("For older entries, add --after %s", resp.Next)
			}
			return nil
		}),
	})
}

// leaseGap returns the time for which the key had no holder before the grant, or "" if no
// earlier grant is known.
func leaseGap(e wire.HistoryEntry) string {
	if e.FormerToken == 0 {
		return ""
	}
	return cli.ShortDuration(time.Duration(e.Gap))
}
