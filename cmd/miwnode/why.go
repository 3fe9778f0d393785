package main

import (
	"context"
	"fmt"
	"net/url"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/api"
)

func (a *app) whyCommand() *cobra.Command {
	var r workloadRef
	var memberNames names
	var singleton bool
	cmd := a.newReadCommand(readCommand{
		use: "why WORKLOAD", short: "Explain the placement of a workload or singleton",
		example: `  miwnode why shards/a
  miwnode why mailer
  miwnode why a -o json`,
		find: func(ctx context.Context, c *api.Client, args []string) (string, url.Values, error) {
			var err error
			if r, err = a.workloadOrSingleton(ctx, c, args[0], singleton); err != nil {
				return "", nil, err
			}
			if r.group == "" {
				return r.path("why"), url.Values{"key": {r.key}}, nil
			}
			memberNames, err = a.namesIn(ctx, c, r.group)
			return r.path("why"), url.Values{"workload": {r.key}}, err
		},
		show: decoded(func(why api.Why) error { return a.showWhy(r, why, memberNames) }),
	})
	acceptSingleton(cmd, &singleton)
	cmd.ValidArgsFunction = a.completeWorkloads
	return cmd
}

func (a *app) showWhy(r workloadRef, why api.Why, memberNames names) error {
	if r.group == "" {
		_ = a.printLine("The singleton %s is %s.", r, why.Status)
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
