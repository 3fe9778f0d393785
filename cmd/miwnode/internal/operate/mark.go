package operate

import (
	"cmp"
	"context"
	"net/url"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/lookup"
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

func UndrainCommand(a *cli.App) *cobra.Command {
	return newMarkCommand(a, markCommand{
		verb: "undrain", short: "Allow a drained instance to accept work again",
		example: "  miwnode undrain node-1",
		marked:  func(i wire.Instance) bool { return i.Draining }, mark: "draining",
	})
}

func CordonCommand(a *cli.App) *cobra.Command {
	return newMarkCommand(a, markCommand{
		verb: "cordon", short: "Stop assigning new work to an instance", expires: true,
		long: `Cordon an instance: it keeps its current work but accepts no new work. Clients
(exec, HTTP) can still acquire leases through its node.`,
		example: `  miwnode cordon node-1 --reason "disk is slow"
  miwnode cordon node-1 --expires-in 1h`,
	})
}

func UncordonCommand(a *cli.App) *cobra.Command {
	return newMarkCommand(a, markCommand{
		verb: "uncordon", short: "Allow a cordoned instance to accept new work again",
		example: "  miwnode uncordon node-1",
		marked:  func(i wire.Instance) bool { return i.Cordoned }, mark: "cordoned",
	})
}

func newMarkCommand(a *cli.App, m markCommand) *cobra.Command {
	var flags markFlags
	cmd := &cobra.Command{
		Use: m.verb + " INSTANCE", Short: m.short, Long: m.long, Example: m.example, Args: cli.ExactArgs(1, "INSTANCE (an instance ID, a prefix of one, or a node ID)"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := flags.check(cmd); err != nil {
				return err
			}
			c, err := a.Client(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			ctx, stop := cli.Interruptible(cmd.Context())
			defer stop()
			i, err := lookup.Instance(ctx, a, c, args[0])
			if err != nil {
				return err
			}
			var before *holdings
			if m.watch != nil && m.watch() {
				if before, err = holdingsOf(ctx, a, c, i); err != nil {
					return err
				}
			}
			req := wire.MarkRequest{By: cmp.Or(flags.by, a.Author()), Reason: flags.reason, ExpiresIn: wire.Duration(flags.expiresIn)}
			path := "/v1/instances/" + url.PathEscape(i.InstanceID) + "/" + m.verb
			if _, err := a.Call(ctx, c, admin.Request{Method: "POST", Path: path, Body: req}, nil); err != nil {
				return err
			}
			name := cli.ShortID(i.InstanceID)
			if args[0] == i.NodeID {
				name = i.NodeID
			}
			if m.after != nil {
				return m.after(ctx, c, i, name, before)
			}
			if m.marked != nil && !m.marked(i) {
				return a.PrintLine("%s: was not %s; nothing to undo.", name, m.mark)
			}
			return a.PrintLine("%s: %sed", name, m.verb)
		},
		ValidArgsFunction: lookup.CompleteInstances(a),
	}
	flags.declare(cmd, m.expires)
	if m.flags != nil {
		m.flags(cmd)
	}
	return cmd
}
