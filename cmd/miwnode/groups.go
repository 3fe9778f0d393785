package main

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

func (a *app) groupsCommand() *cobra.Command {
	var page paging
	one := false
	cmd := a.newReadCommand(readCommand{
		use: "groups [GROUP]", short: "List groups, or show the members and workloads of one",
		example: `  miwnode groups
  miwnode groups shards
  miwnode groups shards -o json`,
		args:  atMostOne,
		flags: page.flags,
		find: func(_ context.Context, _ *admin.Client, args []string) (string, url.Values, error) {
			if one = len(args) == 1; one {
				return "/v1/groups/" + url.PathEscape(args[0]), page.query(), nil
			}
			return "/v1/groups", page.query(), nil
		},
		show: func(raw []byte) error {
			if one {
				return decoded(func(g wire.Group) error { return a.showGroup(g, page) })(raw)
			}
			return decoded(func(resp wire.Groups) error { return a.showGroups(resp, page) })(raw)
		},
	})
	cmd.ValidArgsFunction = a.completeGroupNames
	cmd.AddCommand(a.deleteGroupCommand())
	return cmd
}

func (a *app) deleteGroupCommand() *cobra.Command {
	var req wire.DeleteGroupRequest
	cmd := &cobra.Command{
		Use: "delete GROUP", Short: "Delete a group that has no members",
		Long: `Delete a group, including its pins and pauses. The request fails while the group has
members or running workloads, so stop the programs that belong to it first. An
instance that joins later creates the group again.`,
		Example: "  miwnode groups delete shards",
		Args:    cli.ExactArgs(1, "GROUP"), ValidArgsFunction: a.completeGroupNames,
		RunE: a.withClient(func(cmd *cobra.Command, c *admin.Client, args []string) error {
			if err := checkByAndReason(cmd, req.By, ""); err != nil {
				return err
			}
			req.By = cmp.Or(req.By, a.author())
			if _, err := a.call(cmd.Context(), c, admin.Request{Method: "DELETE", Path: "/v1/groups/" + url.PathEscape(args[0]), Body: req}, nil); err != nil {
				return err
			}
			return a.printLine("%s: deleted", args[0])
		}),
	}
	cmd.Flags().StringVar(&req.By, "by", "", "author to record with the change (default: user@host)")
	return cmd
}

func atMostOne(cmd *cobra.Command, args []string) error {
	if len(args) > 1 {
		return cli.UsageError(cmd, "unexpected argument %q", args[1])
	}
	if slices.Contains(args, "") {
		return cli.UsageError(cmd, "the argument is empty")
	}
	return nil
}

func (a *app) showGroups(resp wire.Groups, page paging) error {
	if len(resp.Groups) == 0 && page.after != "" {
		return a.printEndOfList(page)
	}
	if len(resp.Groups) == 0 {
		return a.printLine("No groups: no instance has declared workloads. To declare some, run: miwnode start --group shards.yaml")
	}
	t := newTable(a.stdout, "GROUP", "ASSIGNER", "MEMBERS", "WORKLOADS", "ACTIVE", "OTHERS", "PLANNER")
	for _, g := range sortedByName(resp.Groups, func(g wire.Group) string { return g.Name }) {
		total := 0
		for _, n := range g.Counts {
			total += n
		}
		t.row(g.Name, g.Assigner, len(g.Members), total, g.Counts["active"], nonActiveSummary(g.Counts), plannerOf(g, namesOf(g)))
	}
	return a.flushPage(t, resp.Next)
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
		return cmp.Or(memberNames.of[g.Planner], shortID(g.Planner))
	case len(g.Members) == 0:
		return "none (no members)"
	}
	return "none yet"
}

func (a *app) showGroup(g wire.Group, page paging) error {
	memberNames := namesOf(g)
	head := newTable(a.stdout, "group", g.Name)
	head.row("assigner", g.Assigner)
	head.row("rebalance", g.Rebalance)
	head.row("planner", plannerOf(g, memberNames))
	planned := age(g.PlannedAt) + " ago"
	switch {
	case g.PlannedAt.IsZero():
		planned = "never"
	case g.PlannedInputs < g.Inputs:
		planned += ", a new plan is due"
	}
	head.row("planned", planned)
	if err := head.flush(); err != nil {
		return err
	}
	fmt.Fprintln(a.stdout)
	if err := a.showMembers(g, memberNames); err != nil {
		return err
	}
	fmt.Fprintln(a.stdout)
	return a.showWorkloads(g, memberNames, page)
}

func (a *app) showMembers(g wire.Group, memberNames names) error {
	if len(g.Members) == 0 {
		return a.printLine("No members: nothing runs until an instance joins (miwnode start --group FILE, App.Group in Go, or POST /v1/groups/%s/join).", g.Name)
	}
	t := newTable(a.stdout, "MEMBER", "WORKLOADS", "DECLARES", "CAPACITY", "STATE", "ZONE", "JOINED", "INSTANCE")
	for _, m := range g.Members {
		capacity := ""
		if m.Capacity > 0 {
			capacity = fmt.Sprint(m.Capacity)
		}
		state, _ := instanceState(wire.Instance{Draining: m.Draining, Cordoned: m.Cordoned})
		t.row(memberNames.name(m.InstanceID), m.Workloads, m.Declares, capacity, state, m.Zone, m.JoinedAt, shortID(m.InstanceID))
	}
	return t.flush()
}

func (a *app) showWorkloads(g wire.Group, memberNames names, page paging) error {
	if len(g.Workloads) == 0 && page.after != "" {
		return a.printEndOfList(page)
	}
	if len(g.Workloads) == 0 {
		return a.printLine("No workloads: none were declared by a member or set through the API.")
	}
	t := newTable(a.stdout, "WORKLOAD", "STATUS", "OWNER", "TOKEN", "SINCE", "TO", "REASON")
	for _, w := range sortedByName(g.Workloads, func(w wire.GroupWorkload) string { return w.Key }) {
		token := ""
		if w.Token != 0 {
			token = fmt.Sprint(w.Token)
		}
		t.row(w.Key, w.Status, memberNames.name(w.Owner), token, age(w.Since), memberNames.name(w.Successor), workloadRemark(w, memberNames))
	}
	return a.flushPage(t, g.Next)
}

// workloadRemark describes the pause, pin, transfer and failure of a workload.
func workloadRemark(w wire.GroupWorkload, memberNames names) string {
	var parts []string
	add := func(format string, args ...any) { parts = append(parts, fmt.Sprintf(format, args...)) }
	if w.Pause != nil {
		add("paused%s%s", expiry(w.Pause.At, w.Pause.ExpiresIn), attribution(w.Pause.Reason, w.Pause.By))
	}
	if w.Pin != nil {
		add("pinned to %s%s%s", memberNames.name(w.Pin.InstanceID), expiry(w.Pin.At, w.Pin.ExpiresIn), attribution(w.Pin.Reason, w.Pin.By))
	}
	switch {
	case w.Stuck != nil:
		add("stuck stopping for %s", age(w.Stuck.At))
	case w.Preparing:
		add("the successor is preparing")
	case w.Status == "transferring" && w.Pause == nil:
		add("stopping%s", attribution(w.Reason, w.By))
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

// attribution formats a reason and its author.
func attribution(reason, by string) string {
	switch {
	case reason != "" && by != "":
		return fmt.Sprintf(": %s (%s)", reason, by)
	case reason != "":
		return ": " + reason
	case by != "":
		return " by " + by
	}
	return ""
}

// expiry formats the time at which a mark expires, or returns "" if it does not.
func expiry(at time.Time, d wire.Duration) string {
	if d == 0 {
		return ""
	}
	return " until " + formatClockTime(at.Add(time.Duration(d)), time.Now())
}

// formatClockTime formats t in UTC, with its date unless that is the date of now.
func formatClockTime(t, now time.Time) string {
	t, now = t.UTC(), now.UTC()
	if t.Format(time.DateOnly) == now.Format(time.DateOnly) {
		return t.Format("15:04:05Z")
	}
	return t.Format("2006-01-02 15:04:05Z")
}
