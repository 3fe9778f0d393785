package main

import (
	"cmp"
	"context"
	"net/url"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

// markCommand describes one of drain, undrain, cordon and uncordon.
type markCommand struct {
	verb, short, long, example string
	expires                    bool // accepts --expires-in
	// after runs once the mark is set. If it is nil, a confirmation is printed.
	after func(ctx context.Context, c *admin.Client, i wire.Instance, name string, before *holdings) error
	flags func(cmd *cobra.Command)
	// marked reports whether the mark to be removed is set. It is nil for commands that
	// set a mark.
	marked func(i wire.Instance) bool
	mark   string
	// watch reports whether after needs the leases that were held before the mark was set.
	watch func() bool
}

func (a *app) undrainCommand() *cobra.Command {
	return a.newMarkCommand(markCommand{
		verb: "undrain", short: "Allow a drained instance to accept work again",
		example: "  miwnode undrain node-1",
		marked:  func(i wire.Instance) bool { return i.Draining }, mark: "draining",
	})
}

func (a *app) cordonCommand() *cobra.Command {
	return a.newMarkCommand(markCommand{
		verb: "cordon", short: "Stop assigning new work to an instance", expires: true,
		long: `Cordon an instance: it keeps its current work but accepts no new work. Clients
(exec, HTTP) can still acquire leases through its node.`,
		example: `  miwnode cordon node-1 --reason "disk is slow"
  miwnode cordon node-1 --expires-in 1h`,
	})
}

func (a *app) uncordonCommand() *cobra.Command {
	return a.newMarkCommand(markCommand{
		verb: "uncordon", short: "Allow a cordoned instance to accept new work again",
		example: "  miwnode uncordon node-1",
		marked:  func(i wire.Instance) bool { return i.Cordoned }, mark: "cordoned",
	})
}

func (a *app) newMarkCommand(m markCommand) *cobra.Command {
	var flags markFlags
	cmd := &cobra.Command{
		Use: m.verb + " INSTANCE", Short: m.short, Long: m.long, Example: m.example, Args: cli.ExactArgs(1, "INSTANCE (an instance ID, a prefix of one, or a node ID)"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := flags.check(cmd); err != nil {
				return err
			}
			c, err := a.client(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			ctx, stop := cli.Interruptible(cmd.Context())
			defer stop()
			i, err := a.instance(ctx, c, args[0])
			if err != nil {
				return err
			}
			var before *holdings
			if m.watch != nil && m.watch() {
				if before, err = a.holdings(ctx, c, i); err != nil {
					return err
				}
			}
			req := wire.MarkRequest{By: cmp.Or(flags.by, a.author()), Reason: flags.reason, ExpiresIn: wire.Duration(flags.expiresIn)}
			path := "/v1/instances/" + url.PathEscape(i.InstanceID) + "/" + m.verb
			if _, err := a.call(ctx, c, admin.Request{Method: "POST", Path: path, Body: req}, nil); err != nil {
				return err
			}
			name := shortID(i.InstanceID)
			if args[0] == i.NodeID {
				name = i.NodeID
			}
			if m.after != nil {
				return m.after(ctx, c, i, name, before)
			}
			if m.marked != nil && !m.marked(i) {
				return a.printLine("%s: was not %s; nothing to undo.", name, m.mark)
			}
			return a.printLine("%s: %sed", name, m.verb)
		},
		ValidArgsFunction: a.completeInstances,
	}
	flags.declare(cmd, m.expires)
	if m.flags != nil {
		m.flags(cmd)
	}
	return cmd
}

// instance resolves name, which is an instance ID, a node ID or a unique prefix of an
// instance ID.
func (a *app) instance(ctx context.Context, c *admin.Client, name string) (wire.Instance, error) {
	if strings.TrimSpace(name) == "" { // an empty prefix would match every ID
		return wire.Instance{}, fsm.Errorf(fsm.CodeInvalidArgument, "the instance name is empty; see miwnode instances")
	}
	all, err := a.allInstances(ctx, c)
	if err != nil {
		return wire.Instance{}, err
	}
	var near []wire.Instance
	for _, i := range all {
		if i.InstanceID == name {
			return i, nil
		}
		if i.NodeID == name && !strings.HasPrefix(i.InstanceID, "http:") || strings.HasPrefix(i.InstanceID, name) {
			near = append(near, i)
		}
	}
	switch len(near) {
	case 1:
		return near[0], nil
	case 0:
		return wire.Instance{}, a.qualifyNotFound(ctx, c, fsm.Errorf(fsm.CodeNotFound, "no instance %q; see miwnode instances", name))
	}
	ids := collect(near, func(i wire.Instance) string { return i.InstanceID })
	slices.Sort(ids)
	return wire.Instance{}, fsm.Errorf(fsm.CodeInvalidArgument, "%q is ambiguous: it matches %s; use a longer prefix", name, strings.Join(ids, ", "))
}

func (a *app) allInstances(ctx context.Context, c *admin.Client) (all []wire.Instance, err error) {
	err = eachPage(ctx, a, c, "/v1/instances", nil, func(page wire.Instances) string {
		all = append(all, page.Instances...)
		return page.Next
	})
	return all, err
}
