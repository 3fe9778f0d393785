package main

import (
	"fmt"
	"net/url"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

// complete offers the words that list gets from the node, for the first argument only. A completion
// has no way to show an error.
func (a *app) complete(cmd *cobra.Command, args []string, list func(*admin.Client) ([]string, error)) ([]string, cobra.ShellCompDirective) {
	if c, err := a.client(cmd); err == nil && len(args) == 0 {
		defer c.Close()
		if words, err := list(c); err == nil {
			return words, cobra.ShellCompDirectiveNoFileComp
		}
	}
	return nil, cobra.ShellCompDirectiveNoFileComp
}

// collect returns the word for each item.
func collect[T any](items []T, word func(T) string) (words []string) {
	for _, item := range items {
		words = append(words, word(item))
	}
	return words
}

// completeKeys completes the keys of held leases.
func (a *app) completeKeys(cmd *cobra.Command, args []string, word string) ([]string, cobra.ShellCompDirective) {
	return a.complete(cmd, args, func(c *admin.Client) ([]string, error) {
		var page wire.Leases
		_, err := a.call(cmd.Context(), c, admin.Request{Method: "GET", Path: "/v1/leases", Query: url.Values{"prefix": {word}}}, &page)
		return collect(page.Leases, func(l wire.Lease) string { return l.Key }), err
	})
}

// completeCheckpoints completes the keys that have a checkpoint.
func (a *app) completeCheckpoints(cmd *cobra.Command, args []string, word string) ([]string, cobra.ShellCompDirective) {
	return a.complete(cmd, args, func(c *admin.Client) ([]string, error) {
		var page wire.Checkpoints
		_, err := a.call(cmd.Context(), c, admin.Request{Method: "GET", Path: checkpointsPath, Query: url.Values{"prefix": {word}}}, &page)
		return collect(page.Checkpoints, func(c wire.Checkpoint) string { return c.Key }), err
	})
}

// completeNodes completes the IDs of cluster members.
func (a *app) completeNodes(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
	return a.complete(cmd, args, func(c *admin.Client) ([]string, error) {
		var page wire.Members
		_, err := a.call(cmd.Context(), c, admin.Request{Method: "GET", Path: "/v1/members"}, &page)
		return collect(page.Members, func(m wire.Member) string { return m.NodeID }), err
	})
}

// completeWorkers completes the names of workers.
func (a *app) completeWorkers(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
	return a.complete(cmd, args, func(c *admin.Client) ([]string, error) {
		var page wire.Workers
		_, err := a.call(cmd.Context(), c, admin.Request{Method: "GET", Path: "/v1/workers"}, &page)
		return collect(page.Workers, func(w wire.Worker) string { return w.Name }), err
	})
}

// completeSchedules completes the names of schedules.
func (a *app) completeSchedules(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
	return a.complete(cmd, args, func(c *admin.Client) ([]string, error) {
		var page wire.Schedules
		_, err := a.call(cmd.Context(), c, admin.Request{Method: "GET", Path: "/v1/schedules", Query: url.Values{"limit": {fmt.Sprint(fsm.MaxWorkloads)}}}, &page)
		return collect(page.Schedules, func(s wire.Schedule) string { return s.Name }), err
	})
}

// completeInstances completes the IDs of instances.
func (a *app) completeInstances(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
	return a.complete(cmd, args, func(c *admin.Client) ([]string, error) {
		all, err := a.allInstances(cmd.Context(), c)
		return collect(all, func(i wire.Instance) string { return i.InstanceID }), err
	})
}

// completeGroupNames completes the names of groups.
func (a *app) completeGroupNames(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
	return a.complete(cmd, args, func(c *admin.Client) ([]string, error) {
		groups, err := a.allGroups(cmd.Context(), c, nil)
		return collect(groups, func(g wire.Group) string { return g.Name }), err
	})
}

// completeWorkloads completes GROUP/WORKLOAD names.
func (a *app) completeWorkloads(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
	return a.complete(cmd, args, func(c *admin.Client) (names []string, _ error) {
		groups, err := a.allGroups(cmd.Context(), c, nil)
		for _, g := range groups {
			for _, w := range g.Workloads {
				names = append(names, g.Name+"/"+w.Key)
			}
		}
		return names, err
	})
}

// completeFlag registers by as the completion of a flag, ignoring positional arguments.
func (a *app) completeFlag(cmd *cobra.Command, flag string, by func(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective)) {
	_ = cmd.RegisterFlagCompletionFunc(flag, func(cmd *cobra.Command, _ []string, word string) ([]string, cobra.ShellCompDirective) {
		return by(cmd, nil, word)
	})
}

func (a *app) completionCommand() *cobra.Command {
	return &cobra.Command{
		Use: "completion bash|zsh|fish|powershell", Short: "Generate a shell completion script",
		Example: `  source <(miwnode completion bash)
  miwnode completion fish > ~/.config/fish/completions/miwnode.fish`,
		Args:      cli.ExactArgs(1, "the shell (bash, zsh, fish or powershell)"),
		ValidArgs: []string{"bash", "zsh", "fish", "powershell"},
		RunE: func(cmd *cobra.Command, args []string) error {
			root := cmd.Root()
			switch args[0] {
			case "bash":
				return root.GenBashCompletionV2(a.stdout, true)
			case "zsh":
				return root.GenZshCompletion(a.stdout)
			case "fish":
				return root.GenFishCompletion(a.stdout, true)
			case "powershell":
				return root.GenPowerShellCompletionWithDesc(a.stdout)
			}
			return cli.UsageError(cmd, "unknown shell %q: it must be bash, zsh, fish or powershell", args[0])
		},
	}
}
