package query

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/describe"
	"github.com/miwnode/miwnode/cmd/miwnode/internal/lookup"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

func GroupsCommand(a *cli.App) *cobra.Command {
	var page cli.Paging
	one := false
	cmd := a.NewReadCommand(cli.ReadCommand{
		Use: "groups [GROUP]", Short: "List groups, or show the members and workloads of one",
		Example: `  miwnode groups
  miwnode groups shards
  miwnode groups shards -o json`,
		Args:  cli.AtMostOne,
		Flags: page.Flags,
		Find: func(_ context.Context, _ *admin.Client, args []string) (string, url.Values, error) {
			if one = len(args) == 1; one {
				return "/v1/groups/" + url.PathEscape(args[0]), page.Query(), nil
			}
			return "/v1/groups", page.Query(), nil
		},
		Show: func(raw []byte) error {
			if one {
				return cli.Decoded(func(g wire.Group) error { return showGroup(a, g, page) })(raw)
			}
			return cli.Decoded(func(resp wire.Groups) error { return showGroups(a, resp, page) })(raw)
		},
	})
	cmd.ValidArgsFunction = lookup.CompleteGroupNames(a)
	cmd.AddCommand(deleteGroupCommand(a))
	return cmd
}

func deleteGroupCommand(a *cli.App) *cobra.Command {
	var req wire.DeleteGroupRequest
	cmd := &cobra.Command{
		Use: "delete GROUP", Short: "Delete a group that has no members",
		Long: `Delete a group, including its pins and pauses. The request fails while the group has
members or running workloads, so stop the programs that belong to it first. An
instance that joins later creates the group again.`,
		Example: "  miwnode groups delete shards",
		Args:    cli.ExactArgs(1, "GROUP"), ValidArgsFunction: lookup.CompleteGroupNames(a),
		RunE: a.WithClient(func(cmd *cobra.Command, c *admin.Client, args []string) error {
			if err := cli.CheckByAndReason(cmd, req.By, ""); err != nil {
				return err
			}
			req.By = cmp.Or(req.By, a.Author())
			if _, err := a.Call(cmd.Context(), c, admin.Request{Method: "DELETE", Path: "/v1/groups/" + url.PathEscape(args[0]), Body: req}, nil); err != nil {
				return err
			}
			return a.PrintLine("%s: deleted", args[0])
		}),
	}
	cmd.Flags().StringVar(&req.By, "by", "", "author to record with the change (default: user@host)")
	return cmd
}

func showGroups(a *cli.App, resp wire.Groups, page cli.Paging) error {
	if len(resp.Groups) == 0 && page.After != "" {
		return a.PrintEndOfList(page)
	}
	if len(resp.Groups) == 0 {
		return a.PrintLine("No groups: no instance has declared workloads. To declare some, run: miwnode start --group shards.yaml")
	}
	t := cli.NewTable(a.Stdout, "GROUP", "ASSIGNER", "MEMBERS", "WORKLOADS", "ACTIVE", "OTHERS", "PLANNER")
	for _, g := range cli.SortedByName(resp.Groups, func(g wire.Group) string { return g.Name }) {
		total := 0
		for _, n := range g.Counts {
			total += n
		}
		t.Row(g.Name, g.Assigner, len(g.Members), total, g.Counts["active"], nonActiveSummary(g.Counts), plannerOf(g, namesOf(g)))
	}
	return a.FlushPage(t, resp.Next)
}

// nonActiveSummary lists the counts of workloads that are not active, most severe first.
func nonActiveSummary(counts map[string]int) string {
	var parts []string
	for _, status := range []string{"stuck", "failed", "inactive", "transferring", "paused"} {
		if n := counts[status]; n > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", n, status))
		}
	}
	return strings.Join(parts, ", ")
}

func plannerOf(g wire.Group, memberNames names) string {
	switch {
	case g.Planner != "":
		return cmp.Or(memberNames.of[g.Planner], cli.ShortID(g.Planner))
	case len(g.Members) == 0:
		return "none (no members)"
	}
	return "none yet"
}

func showGroup(a *cli.App, g wire.Group, page cli.Paging) error {
	memberNames := namesOf(g)
	head := cli.NewTable(a.Stdout, "group", g.Name)
	head.Row("assigner", g.Assigner)
	head.Row("rebalance", g.Rebalance)
	head.Row("planner", plannerOf(g, memberNames))
	planned := cli.Age(g.PlannedAt) + " ago"
	switch {
	case g.PlannedAt.IsZero():
		planned = "never"
	case g.PlannedInputs < g.Inputs:
		planned += ", a new plan is due"
	}
	head.Row("planned", planned)
	if err := head.Flush(); err != nil {
		return err
	}
	fmt.Fprintln(a.Stdout)
	if err := showMembers(a, g, memberNames); err != nil {
		return err
	}
	fmt.Fprintln(a.Stdout)
	return showWorkloads(a, g, memberNames, page)
}

func hasLoads(g wire.Group) bool {
	return len(g.Members) > 0 && g.Members[0].Load != nil || slices.ContainsFunc(g.Workloads, func(w wire.GroupWorkload) bool { return w.Load != nil })
}

func showMembers(a *cli.App, g wire.Group, memberNames names) error {
	if len(g.Members) == 0 {
		return a.PrintLine("No members: nothing runs until an instance joins (miwnode start --group FILE, App.Group in Go, or POST /v1/groups/%s/join).", g.Name)
	}
	t := newLoadTable(a.Stdout, hasLoads(g), "MEMBER", "WORKLOADS", "LOAD", "DECLARES", "CAPACITY", "STATE", "ZONE", "JOINED", "INSTANCE")
	for _, m := range g.Members {
		capacity := ""
		if m.Capacity > 0 {
			capacity = fmt.Sprint(m.Capacity)
		}
		state, _ := instanceState(wire.Instance{Draining: m.Draining, Cordoned: m.Cordoned})
		t.Row(memberNames.name(m.InstanceID), m.Workloads, loadText(m.Load), m.Declares, capacity, state, m.Zone, m.JoinedAt, cli.ShortID(m.InstanceID))
	}
	return t.Flush()
}

func showWorkloads(a *cli.App, g wire.Group, memberNames names, page cli.Paging) error {
	if len(g.Workloads) == 0 && page.After != "" {
		return a.PrintEndOfList(page)
	}
	if len(g.Workloads) == 0 {
		return a.PrintLine("No workloads: none were declared by a member or set through the API.")
	}
	t := newLoadTable(a.Stdout, hasLoads(g), "WORKLOAD", "STATUS", "OWNER", "LOAD", "TOKEN", "SINCE", "TO", "REASON")
	for _, w := range cli.SortedByName(g.Workloads, func(w wire.GroupWorkload) string { return w.Key }) {
		token := ""
		if w.Token != 0 {
			token = fmt.Sprint(w.Token)
		}
		t.Row(w.Key, w.Status, memberNames.name(w.Owner), loadText(w.Load), token, cli.Age(w.Since), memberNames.name(w.Successor), workloadRemark(w, memberNames))
	}
	return a.FlushPage(t.Table, g.Next)
}

// workloadRemark describes the pause, pin, transfer and failure of a workload.
func workloadRemark(w wire.GroupWorkload, memberNames names) string {
	var parts []string
	add := func(format string, args ...any) { parts = append(parts, fmt.Sprintf(format, args...)) }
	if w.Pause != nil {
		add("paused%s%s", describe.Expiry(w.Pause.At, w.Pause.ExpiresIn), describe.Attribution(w.Pause.Reason, w.Pause.By))
	}
	if w.Pin != nil {
		add("pinned to %s%s%s", memberNames.name(w.Pin.InstanceID), describe.Expiry(w.Pin.At, w.Pin.ExpiresIn), describe.Attribution(w.Pin.Reason, w.Pin.By))
	}
	switch {
	case w.Stuck != nil:
		add("stuck stopping for %s", cli.Age(w.Stuck.At))
	case w.Preparing:
		add("the successor is preparing")
	case w.Status == "transferring" && w.Pause == nil:
		add("stopping%s", describe.Attribution(w.Reason, w.By))
	}
	if f := w.Failure; f != nil {
		times := "once"
		if f.Count > 1 {
			times = fmt.Sprintf("%d times, last", f.Count)
		}
		add("failed %s on %s: %s", times, memberNames.name(f.InstanceID), f.Error)
	}
	return strings.Join(parts, "; ")
}
