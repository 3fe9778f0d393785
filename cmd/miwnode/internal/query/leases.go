package query

import (
	"cmp"
	"net/url"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/describe"
	"github.com/miwnode/miwnode/cmd/miwnode/internal/lookup"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

func LeasesCommand(a *cli.App) *cobra.Command {
	var page cli.Paging
	var key, prefix string
	return a.NewReadCommand(cli.ReadCommand{
		Use: "leases", Short: "List leases and their holders",
		Example: `  miwnode leases
  miwnode leases --prefix shards/
  miwnode leases --key mailer -o json`,
		Path: "/v1/leases",
		Flags: func(cmd *cobra.Command) {
			page.Flags(cmd)
			cmd.Flags().StringVar(&key, "key", "", "show only this key, or its slots")
			cmd.Flags().StringVar(&prefix, "prefix", "", "show only keys with this prefix")
			cli.CompleteFlag(cmd, "key", lookup.CompleteKeys(a))
		},
		Query: func([]string) url.Values {
			q := page.Query()
			cli.SetIfGiven(q, "key", key)
			cli.SetIfGiven(q, "prefix", prefix)
			return q
		},
		Show: cli.Decoded(func(resp wire.Leases) error {
			paused := cli.Collect(resp.PausedSingletons, describe.Pause)
			switch {
			case len(resp.Leases) == 0 && len(paused) > 0:
				return a.PrintLines(paused...)
			case len(resp.Leases) == 0 && key != "":
				return a.PrintLine("%q is free.", key)
			case len(resp.Leases) == 0 && page.After != "":
				return a.PrintEndOfList(page)
			case len(resp.Leases) == 0 && prefix != "":
				return a.PrintLine("No key with the prefix %q is held.", prefix)
			case len(resp.Leases) == 0:
				return a.PrintLine("No leases are held. Try: miwnode exec%s --key demo -- sleep 60", a.TargetFlags())
			}
			columns := []string{"KEY", "TOKEN", "STATE", "HOLDER", "WHO", "NODE", "SINCE", "TTL", "WAITERS", "TO"}
			holds := slices.ContainsFunc(resp.Leases, func(l wire.Lease) bool { return l.MinHold > 0 })
			if holds {
				columns = append(columns, "MIN-HOLD")
			}
			if slices.ContainsFunc(resp.Leases, func(l wire.Lease) bool { return l.Limit > 0 }) {
				columns = append(columns, "LIMIT")
			}
			t := cli.NewTable(a.Stdout, columns...)
			for _, l := range cli.SortedByName(resp.Leases, func(l wire.Lease) string { return l.Key }) {
				name, who, node := "", "", ""
				if l.Holder != nil {
					name, who, node = describe.Holder(l.Holder), whoOf(l), l.Holder.NodeID
				}
				cells := []any{l.Key, l.Token, l.State, name, who, node, cli.Age(l.AcquiredAt), l.TTL, l.Waiters, cli.ShortID(l.Successor)}
				if holds {
					cells = append(cells, l.MinHold)
				}
				cells = append(cells, max(l.Limit, 1))
				t.Row(cells[:len(columns)]...)
			}
			return cmp.Or(a.FlushPage(t, resp.Next), a.PrintLines(paused...))
		}),
	})
}

// whoOf returns the owner of the lease within the holder's session: the group that granted it, the
// cluster's own work, a singleton, whose name is the key, or the name in the request.
func whoOf(l wire.Lease) string {
	switch {
	case l.Group != "":
		return "group " + l.Group
	case isInternalKey(l.Key) && strings.HasSuffix(l.Key, "/planner"):
		return "planner"
	case isInternalKey(l.Key):
		return "internal"
	}
	embedded := l.Holder.InstanceID != "" && !strings.HasPrefix(l.Holder.InstanceID, "http:")
	if embedded && l.Once {
		return "once"
	}
	if embedded && l.Singleton {
		return "singleton"
	}
	return l.Holder.Who
}

// isInternalKey reports whether the key of a lease or job is one of the cluster's own.
func isInternalKey(key string) bool { return strings.HasPrefix(key, "miw/") }
