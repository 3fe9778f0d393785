package query

import (
	"context"
	"errors"
	"fmt"
	"net/url"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/lookup"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

func WhyCommand(a *cli.App) *cobra.Command {
	var r lookup.WorkloadRef
	var memberNames names
	var singleton bool
	cmd := a.NewReadCommand(cli.ReadCommand{
		Use: "why WORKLOAD", Short: "Explain a workload, a singleton or any other key that status or leases shows",
		Example: `  miwnode why shards/a
  miwnode why mailer
  miwnode why a -o json`,
		Find: func(ctx context.Context, c *admin.Client, args []string) (string, url.Values, error) {
			var err error
			r, err = lookup.WorkloadOrSingleton(ctx, a, c, args[0], singleton)
			if _, refused := errors.AsType[*fsm.Error](err); refused {
				r = lookup.WorkloadRef{Key: args[0], Other: true}
				req := admin.Request{Method: "GET", Path: r.Path("why"), Query: url.Values{"key": {r.Key}, "any": {"true"}}}
				// If this fails too, the first error says more.
				if _, again := a.Call(ctx, c, req, nil); again == nil {
					return req.Path, req.Query, nil
				}
			}
			if err != nil {
				return "", nil, err
			}
			if r.Group == "" {
				return r.Path("why"), url.Values{"key": {r.Key}}, nil
			}
			memberNames, err = namesIn(ctx, a, c, r.Group)
			return r.Path("why"), url.Values{"workload": {r.Key}}, err
		},
		Show: cli.Decoded(func(why wire.Why) error { return showWhy(a, r, why, memberNames) }),
	})
	lookup.AcceptSingleton(cmd, &singleton)
	cmd.ValidArgsFunction = lookup.CompleteWorkloads(a)
	return cmd
}

func showWhy(a *cli.App, r lookup.WorkloadRef, why wire.Why, memberNames names) error {
	if r.Group == "" {
		switch {
		case !r.Other:
			_ = a.PrintLine("The singleton %s is %s.", r, why.Status)
		case why.Status == fsm.StatusInactive.String(): // it may be the name of a group whose workloads run
			_ = a.PrintLine("Nobody holds the key %s.", r)
		default:
			_ = a.PrintLine("The key %s is %s.", r, why.Status)
		}
		return a.PrintLines(cli.Collect(why.Because, func(s string) string { return "  " + s })...)
	}
	where := "no owner"
	switch {
	case why.Owner != "" && why.Successor != "":
		where = fmt.Sprintf("on %s, moving to %s", memberNames.name(why.Owner), memberNames.name(why.Successor))
	case why.Owner != "":
		where = "on " + memberNames.name(why.Owner)
	}
	_ = a.PrintLine("%s is %s: %s.", r, why.Status, where)
	for _, because := range why.Because {
		_ = a.PrintLine("  %s", memberNames.replaceIn(because))
	}
	if len(why.Instances) == 0 && len(memberNames.of) > 0 {
		return nil // a stopped worker has no candidates
	}
	fmt.Fprintln(a.Stdout)
	if len(why.Instances) == 0 {
		return a.PrintLine("The group has no members that could run it.")
	}
	t := cli.NewTable(a.Stdout, "MEMBER", "ELIGIBLE", "REASON", "INSTANCE")
	for _, i := range why.Instances {
		t.Row(memberNames.name(i.InstanceID), map[bool]string{true: "yes", false: "no"}[i.Can], memberNames.replaceIn(i.Because), cli.ShortID(i.InstanceID))
	}
	return t.Flush()
}
