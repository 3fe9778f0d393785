package query

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/url"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/lookup"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

func PlanCommand(a *cli.App) *cobra.Command {
	var without []string
	var add int
	cmd := &cobra.Command{
		Use: "plan GROUP", Short: "Preview which workloads of a group would move", Args: cli.ExactArgs(1, "GROUP"),
		Long: `Show which workloads the next plans of a group would move, and why. Use --without
and --add to simulate instances that leave or join. Nothing is changed.

Rebalancing moves a few workloads at a time: moves marked "later" wait for the
others. A move can also wait after a failure, and its reason then says so.`,
		Example: `  miwnode plan shards
  miwnode plan shards --without node-1    # before removing node-1
  miwnode plan shards --add 2             # before adding two instances`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if add < 0 {
				return cli.UsageError(cmd, "--add is %d: it must not be negative", add)
			}
			c, err := a.Client(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			req := wire.PlanRequest{Add: add}
			for _, name := range without {
				i, err := lookup.Instance(cmd.Context(), a, c, name)
				if err != nil {
					return err
				}
				req.Without = append(req.Without, i.InstanceID)
			}
			path := "/v1/groups/" + url.PathEscape(args[0]) + "/plan"
			raw, err := a.Call(cmd.Context(), c, admin.Request{Method: "POST", Path: path, Body: req}, nil)
			if err != nil {
				return a.QualifyNotFound(cmd.Context(), c, err)
			}
			if a.Output == "json" {
				_, err = a.Stdout.Write(raw)
				return err
			}
			var plan wire.Plan
			if err := json.Unmarshal(raw, &plan); err != nil {
				return err
			}
			memberNames, err := namesIn(cmd.Context(), a, c, args[0])
			if err != nil {
				return err
			}
			return showPlan(a, args[0], plan, memberNames)
		},
		ValidArgsFunction: lookup.CompleteGroupNames(a),
	}
	a.OutputFlag(cmd, "output format: json prints the API response unchanged")
	cmd.Flags().StringArrayVar(&without, "without", nil, "plan without this instance: an instance ID, a prefix of one, or a node ID (repeatable)")
	cmd.Flags().IntVar(&add, "add", 0, "plan with this many additional instances")
	return cmd
}

func showPlan(a *cli.App, group string, plan wire.Plan, memberNames names) error {
	if err := showPlannedLoads(a, plan.Loads, memberNames); err != nil {
		return err
	}
	if len(plan.Moves) == 0 {
		return a.PrintLine("%s: nothing would move.", group)
	}
	t := newLoadTable(a.Stdout, len(plan.Loads) > 0, "WORKLOAD", "LOAD", "FROM", "TO", "WHEN", "REASON")
	later := 0
	for _, m := range plan.Moves {
		when := "now"
		if m.Later {
			when = "later"
			later++
		}
		t.Row(m.Workload, loadText(m.Load), cmp.Or(memberNames.name(m.From), "none"), cmp.Or(memberNames.name(m.To), "none"), when, memberNames.replaceIn(m.Because))
	}
	if err := t.Flush(); err != nil {
		return err
	}
	after := ""
	if later > 0 {
		after = fmt.Sprintf(", %d of them later", later)
	}
	noun := "workloads"
	if len(plan.Moves) == 1 {
		noun = "workload"
	}
	return a.PrintLine("%s: %d %s would move%s. Nothing was changed.", group, len(plan.Moves), noun, after)
}

func showPlannedLoads(a *cli.App, loads []wire.PlannedLoad, memberNames names) error {
	if len(loads) == 0 {
		return nil
	}
	t := cli.NewTable(a.Stdout, "MEMBER", "LOAD", "AFTER")
	for _, l := range loads {
		t.Row(memberNames.name(l.InstanceID), loadText(&l.Before), loadText(&l.After))
	}
	t.Row() // a blank line before the moves
	return t.Flush()
}
