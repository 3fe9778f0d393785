package main

import (
	"cmp"
	"net/url"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/internal/shared/holderkind"
	"github.com/miwnode/miwnode/internal/wire"
)

func (a *app) leasesCommand() *cobra.Command {
	var page paging
	var key, prefix string
	return a.newReadCommand(readCommand{
		use: "leases", short: "List leases and their holders",
		example: `  miwnode leases
  miwnode leases --prefix shards/
  miwnode leases --key mailer -o json`,
		path: "/v1/leases",
		flags: func(cmd *cobra.Command) {
			page.flags(cmd)
			cmd.Flags().StringVar(&key, "key", "", "show only this key, or its slots")
			cmd.Flags().StringVar(&prefix, "prefix", "", "show only keys with this prefix")
			a.completeFlag(cmd, "key", a.completeKeys)
		},
		query: func([]string) url.Values {
			q := page.query()
			setIfGiven(q, "key", key)
			setIfGiven(q, "prefix", prefix)
			return q
		},
		show: decoded(func(resp wire.Leases) error {
			paused := collect(resp.PausedSingletons, describePause)
			switch {
			case len(resp.Leases) == 0 && len(paused) > 0:
				return a.printLines(paused...)
			case len(resp.Leases) == 0 && key != "":
				return a.printLine("%q is free.", key)
			case len(resp.Leases) == 0 && page.after != "":
				return a.printEndOfList(page)
			case len(resp.Leases) == 0 && prefix != "":
				return a.printLine("No key with the prefix %q is held.", prefix)
			case len(resp.Leases) == 0:
				return a.printLine("No leases are held. Try: miwnode exec%s --key demo -- sleep 60", a.targetFlags())
			}
			columns := []string{"KEY", "TOKEN", "STATE", "HOLDER", "WHO", "NODE", "SINCE", "TTL", "WAITERS", "TO"}
			holds := slices.ContainsFunc(resp.Leases, func(l wire.Lease) bool { return l.MinHold > 0 })
			if holds {
				columns = append(columns, "MIN-HOLD")
			}
			if slices.ContainsFunc(resp.Leases, func(l wire.Lease) bool { return l.Limit > 0 }) {
				columns = append(columns, "LIMIT")
			}
			t := newTable(a.stdout, columns...)
			for _, l := range sortedByName(resp.Leases, func(l wire.Lease) string { return l.Key }) {
				name, who, node := "", "", ""
				if l.Holder != nil {
					name, who, node = holderName(l.Holder), whoOf(l), l.Holder.NodeID
				}
				cells := []any{l.Key, l.Token, l.State, name, who, node, age(l.AcquiredAt), l.TTL, l.Waiters, shortID(l.Successor)}
				if holds {
					cells = append(cells, l.MinHold)
				}
				cells = append(cells, max(l.Limit, 1))
				t.row(cells[:len(columns)]...)
			}
			return cmp.Or(a.flushPage(t, resp.Next), a.printLines(paused...))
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
	if embedded && strings.HasPrefix(l.Holder.Who, holderkind.Once+"-") {
		return "once"
	}
	if embedded && strings.HasPrefix(l.Holder.Who, holderkind.Runner+"-") {
		return "singleton"
	}
	return l.Holder.Who
}

// isInternalKey reports whether the key of a lease or job is one of the cluster's own.
func isInternalKey(key string) bool { return strings.HasPrefix(key, "miw/") }

// holderName returns the name of a holder, or its short instance ID if it has none.
func holderName(h *wire.Holder) string { return cmp.Or(h.Name, shortID(h.InstanceID)) }
