package query

import (
	"net/url"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

func InstancesCommand(a *cli.App) *cobra.Command {
	var page cli.Paging
	return a.NewReadCommand(cli.ReadCommand{
		Use: "instances", Short: "List the instances that can be assigned work, oldest first",
		Example: `  miwnode instances
  miwnode instances --consistency linearizable`,
		Path: "/v1/instances", Flags: page.Flags, Query: func([]string) url.Values { return page.Query() },
		Show: cli.Decoded(func(resp wire.Instances) error {
			if len(resp.Instances) == 0 && page.After != "" {
				return a.PrintEndOfList(page)
			}
			if len(resp.Instances) == 0 {
				return a.PrintLine("No instances: no node has an open session.")
			}
			t := cli.NewTable(a.Stdout, "INSTANCE", "NODE", "JOINED", "WORK", "LEASES", "STATE", "REASON", "ZONE", "LABELS")
			for _, i := range resp.Instances {
				state, because := instanceState(i)
				t.Row(cli.ShortID(i.InstanceID), i.NodeID, i.JoinedAt, i.Work, i.Leases, state, because, i.Zone, i.Labels)
			}
			return a.FlushPage(t, resp.Next)
		}),
	})
}

func instanceState(i wire.Instance) (state, because string) {
	mark := i.Drain
	switch {
	case i.Draining && i.Cordoned:
		state = "draining, cordoned"
	case i.Draining:
		state = "draining"
	case i.Cordoned:
		state, mark = "cordoned", i.Cordon
	default:
		return "active", ""
	}
	if mark == nil {
		return state, ""
	}
	switch {
	case mark.By == "":
		return state, mark.Reason
	case mark.Reason == "":
		return state, "by " + mark.By
	}
	return state, mark.Reason + " (" + mark.By + ")"
}
