package main

import (
	"net/url"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/internal/wire"
)

func (a *app) instancesCommand() *cobra.Command {
	var page paging
	return a.newReadCommand(readCommand{
		use: "instances", short: "List the instances that can be assigned work, oldest first",
		example: `  miwnode instances
  miwnode instances --consistency linearizable`,
		path: "/v1/instances", flags: page.flags, query: func([]string) url.Values { return page.query() },
		show: decoded(func(resp wire.Instances) error {
			if len(resp.Instances) == 0 && page.after != "" {
				return a.printEndOfList(page)
			}
			if len(resp.Instances) == 0 {
				return a.printLine("No instances: no node has an open session.")
			}
			t := newTable(a.stdout, "INSTANCE", "NODE", "JOINED", "WORK", "LEASES", "STATE", "REASON", "ZONE", "LABELS")
			for _, i := range resp.Instances {
				state, because := instanceState(i)
				t.row(shortID(i.InstanceID), i.NodeID, i.JoinedAt, i.Work, i.Leases, state, because, i.Zone, i.Labels)
			}
			return a.flushPage(t, resp.Next)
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
