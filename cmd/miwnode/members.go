package main

import (
	"net/url"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

func (a *app) membersCommand() *cobra.Command {
	var page paging
	cmd := a.newReadCommand(readCommand{
		use: "members", short: "List the nodes of the cluster and their roles",
		example: `  miwnode members
  miwnode members -o json
  miwnode members remove node-3`,
		path: "/v1/members", flags: page.flags, query: func([]string) url.Values { return page.query() },
		show: decoded(func(resp wire.Members) error {
			if len(resp.Members) == 0 && page.after != "" {
				return a.printEndOfList(page)
			}
			if len(resp.Members) == 0 {
				return a.printLine("No members: this node has neither bootstrapped nor joined a cluster yet.")
			}
			t := newTable(a.stdout, "NODE", "ADDRESS", "VOTES", "LEADS", "GOSSIP", "SEEN", "VERSION", "ZONE", "LAG", "RELEASE", "LABELS")
			for _, m := range sortedByName(resp.Members, func(m wire.Member) string { return m.NodeID }) {
				seen, lag := "", ""
				if m.LastContact != nil {
					seen = cli.ShortDuration(time.Duration(*m.LastContact)) + " ago"
				}
				if m.Lag != nil {
					lag = strconv.FormatUint(*m.Lag, 10)
				}
				t.row(m.NodeID, m.Addr, m.Voter, m.Leader, m.Gossip, seen, m.Version, m.Zone, lag, m.Release, m.Labels)
			}
			return a.flushPage(t, resp.Next)
		}),
	})
	cmd.AddCommand(a.removeMemberCommand())
	return cmd
}
