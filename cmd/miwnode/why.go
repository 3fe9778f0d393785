package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/wire"
)

func (a *app) whyCommand() *cobra.Command {
	var r workloadRef
	var memberNames names
	var singleton bool
	cmd := a.newReadCommand(readCommand{
		use: "why WORKLOAD", short: "Explain a workload, a singleton or any other key that status or leases shows",
		example: `  miwnode why shards/a
  miwnode why mailer
  miwnode why a -o json`,
		find: func(ctx context.Context, c *admin.Client, args []string) (string, url.Values, error) {
			var err error
			r, err = a.workloadOrSingleton(ctx, c, args[0], singleton)
			if _, refused := errors.AsType[*fsm.Error](err); refused {
				r = workloadRef{key: args[0], other: true}
				req := admin.Request{Method: "GET", Path: r.path("why"), Query: url.Values{"key": {r.key}, "any": {"true"}}}
				// If this fails too, the first error says more.
				if _, again := a.call(ctx, c, req, nil); again == nil {
					return req.Path, req.Query, nil
				}
			}
			if err != nil {
				return "", nil, err
			}
			if r.group == "" {
				return r.path("why"), url.Values{"key": {r.key}}, nil
			}
			memberNames, err = a.namesIn(ctx, c, r.group)
			return r.path("why"), url.Values{"workload": {r.key}}, err
		},
		show: decoded(func(why wire.Why) error { return a.showWhy(r, why, memberNames) }),
	})
	acceptSingleton(cmd, &singleton)
	cmd.ValidArgsFunction = a.completeWorkloads
	return cmd
}

func (a *app) showWhy(r workloadRef, why wire.Why, memberNames names) error {
	if r.group == "" {
		switch {
		case !r.other:
			_ = a.printLine("The singleton %s is %s.", r, why.Status)
		case why.Status == fsm.StatusInactive.String(): // it may be the name of a group whose workloads run
			_ = a.printLine("Nobody holds the key %s.", r)
		default:
			_ = a.printLine("The key %s is %s.", r, why.Status)
		}
		return a.printLines(collect(why.Because, func(s string) string { return "  " + s })...)
	}
	where := "no owner"
	switch {
	case why.Owner != "" && why.Successor != "":
		where = fmt.Sprintf("on %s, moving to %s", memberNames.name(why.Owner), memberNames.name(why.Successor))
	case why.Owner != "":
		where = "on " + memberNames.name(why.Owner)
	}
	_ = a.printLine("%s is %s: %s.", r, why.Status, where)
	for _, because := range why.Because {
		_ = a.printLine("  %s", memberNames.replaceIn(because))
	}
	if len(why.Instances) == 0 && len(memberNames.of) > 0 {
		return nil // a stopped worker has no candidates
	}
	fmt.Fprintln(a.stdout)
	if len(why.Instances) == 0 {
		return a.printLine("The group has no members that could run it.")
	}
	t := newTable(a.stdout, "MEMBER", "ELIGIBLE", "REASON", "INSTANCE")
	for _, i := range why.Instances {
		t.row(memberNames.name(i.InstanceID), map[bool]string{true: "yes", false: "no"}[i.Can], memberNames.replaceIn(i.Because), shortID(i.InstanceID))
	}
	return t.flush()
}
