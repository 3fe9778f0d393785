package lookup

import (
	"context"
	"fmt"
	"net/url"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

// Complete offers the words that list gets from the node, for the first argument only. A completion
// has no way to show an error.
func Complete(a *cli.App, list func(ctx context.Context, c *admin.Client, word string) ([]string, error)) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, word string) ([]string, cobra.ShellCompDirective) {
		if c, err := a.Client(cmd); err == nil && len(args) == 0 {
			defer c.Close()
			if words, err := list(cmd.Context(), c, word); err == nil {
				return words, cobra.ShellCompDirectiveNoFileComp
			}
		}
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
}

// CompleteKeys completes the keys of held leases.
func CompleteKeys(a *cli.App) cobra.CompletionFunc {
	return Complete(a, func(ctx context.Context, c *admin.Client, word string) ([]string, error) {
		var page wire.Leases
		_, err := a.Call(ctx, c, admin.Request{Method: "GET", Path: "/v1/leases", Query: url.Values{"prefix": {word}}}, &page)
		return cli.Collect(page.Leases, func(l wire.Lease) string { return l.Key }), err
	})
}

// CompleteNodes completes the IDs of cluster members.
func CompleteNodes(a *cli.App) cobra.CompletionFunc {
	return Complete(a, func(ctx context.Context, c *admin.Client, _ string) ([]string, error) {
		var page wire.Members
		_, err := a.Call(ctx, c, admin.Request{Method: "GET", Path: "/v1/members"}, &page)
		return cli.Collect(page.Members, func(m wire.Member) string { return m.NodeID }), err
	})
}

// CompleteWorkers completes the names of workers.
func CompleteWorkers(a *cli.App) cobra.CompletionFunc {
	return Complete(a, func(ctx context.Context, c *admin.Client, _ string) ([]string, error) {
		var page wire.Workers
		_, err := a.Call(ctx, c, admin.Request{Method: "GET", Path: "/v1/workers"}, &page)
		return cli.Collect(page.Workers, func(w wire.Worker) string { return w.Name }), err
	})
}

// CompleteSchedules completes the names of schedules.
func CompleteSchedules(a *cli.App) cobra.CompletionFunc {
	return Complete(a, func(ctx context.Context, c *admin.Client, _ string) ([]string, error) {
		var page wire.Schedules
		_, err := a.Call(ctx, c, admin.Request{Method: "GET", Path: "/v1/schedules", Query: url.Values{"limit": {fmt.Sprint(fsm.MaxWorkloads)}}}, &page)
		return cli.Collect(page.Schedules, func(s wire.Schedule) string { return s.Name }), err
	})
}

// CompleteInstances completes the IDs of instances.
func CompleteInstances(a *cli.App) cobra.CompletionFunc {
	return Complete(a, func(ctx context.Context, c *admin.Client, _ string) ([]string, error) {
		all, err := allInstances(ctx, a, c)
		return cli.Collect(all, func(i wire.Instance) string { return i.InstanceID }), err
	})
}

// CompleteGroupNames completes the names of groups.
func CompleteGroupNames(a *cli.App) cobra.CompletionFunc {
	return Complete(a, func(ctx context.Context, c *admin.Client, _ string) ([]string, error) {
		groups, err := allGroups(ctx, a, c, nil)
		return cli.Collect(groups, func(g wire.Group) string { return g.Name }), err
	})
}

// CompleteWorkloads completes GROUP/WORKLOAD names.
func CompleteWorkloads(a *cli.App) cobra.CompletionFunc {
	return Complete(a, func(ctx context.Context, c *admin.Client, _ string) (names []string, _ error) {
		groups, err := allGroups(ctx, a, c, nil)
		for _, g := range groups {
			for _, w := range g.Workloads {
				names = append(names, g.Name+"/"+w.Key)
			}
		}
		return names, err
	})
}
