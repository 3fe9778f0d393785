package query

import (
	"net/url"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/lookup"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

func MembersCommand(a *cli.App) *cobra.Command {
	var page cli.Paging
	cmd := a.NewReadCommand(cli.ReadCommand{
		Use: "members", Short: "List the nodes of the cluster and their roles",
		Example: `  miwnode members
  miwnode members -o json
  miwnode members remove node-3`,
		Path: "/v1/members", Flags: page.Flags, Query: func([]string) url.Values { return page.Query() },
		Show: cli.Decoded(func(resp wire.Members) error {
			if len(resp.Members) == 0 && page.After != "" {
				return a.PrintEndOfList(page)
			}
			if len(resp.Members) == 0 {
				return a.PrintLine("No members: this node has neither bootstrapped nor joined a cluster yet.")
			}
			t := cli.NewTable(a.Stdout, "NODE", "ADDRESS", "VOTES", "LEADS", "GOSSIP", "SEEN", "VERSION", "ZONE", "LAG", "RELEASE", "LABELS")
			for _, m := range cli.SortedByName(resp.Members, func(m wire.Member) string { return m.NodeID }) {
				seen, lag := "", ""
				if m.LastContact != nil {
					seen = cli.ShortDuration(time.Duration(*m.LastContact)) + " ago"
				}
				if m.Lag != nil {
					lag = strconv.FormatUint(*m.Lag, 10)
				}
				t.Row(m.NodeID, m.Addr, m.Voter, m.Leader, m.Gossip, seen, m.Version, m.Zone, lag, m.Release, m.Labels)
			}
			return a.FlushPage(t, resp.Next)
		}),
	})
	cmd.AddCommand(removeMemberCommand(a))
	return cmd
}

func removeMemberCommand(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use: "remove NODE", Short: "Remove a member that is gone", Args: cli.ExactArgs(1, "NODE"),
		Long: `Remove a member that is permanently gone, even if that takes the cluster below
--min-voters. Any other member accepts the request. The node's leases end when its
session expires, as they would without the removal.

Nothing changes if the node still responds (run miwnode leave on it), or if its
removal would break the quorum.
Removal needs a quorum: if a majority of the voters is gone, see miwnode recover.`,
		Example:           `  miwnode members remove node-3`,
		ValidArgsFunction: lookup.CompleteNodes(a),
		RunE: a.WithClient(func(cmd *cobra.Command, c *admin.Client, args []string) error {
			if _, err := a.Call(cmd.Context(), c, admin.Request{Method: "DELETE", Path: "/v1/members/" + url.PathEscape(args[0])}, nil); err != nil {
				return err
			}
			return a.PrintLine("%s was removed from the cluster", args[0])
		}),
	}
}
