package main

import (
	"context"
	"net/url"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/cmd/miwnode/internal/cmdutil"
	"github.com/miwnode/miwnode/fsm"
)

// markCommand describes one of drain, undrain, cordon and uncordon.
type markCommand struct {
	verb, short, long, example string
	expires                    bool // accepts --expires-in
	// after runs once the mark is set. If it is nil, a confirmation is printed.
	after func(ctx context.Context, c *api.Client, i api.Instance, before *holdings) error
	flags func(cmd *cobra.Command)
	// marked reports whether the mark to be removed is set. It is nil for commands that
	// set a mark.
	marked func(i api.Instance) bool
	mark   string
	// watch reports whether after needs the leases that were held before the mark was set.
	watch func() bool
}

func (a *app) undrainCommand() *cobra.Command {
	return a.newMarkCommand(markCommand{
		verb: "undrain", short: "Allow a drained instance to accept work again",
		example: "  miwnode undrain node-1",
		marked:  func(i api.Instance) bool { return i.Draining }, mark: "draining",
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
		marked:  func(i api.Instance) bool { return i.Cordoned }, mark: "cordoned",
	})
}

func (a *app) newMarkCommand(m markCommand) *cobra.Command {
	var req api.MarkRequest
	var expires time.Duration
	cmd := &cobra.Command{
		Use: m.verb + " INSTANCE", Short: m.short, Long: m.long, Example: m.example, Args: cmdutil.ExactArgs(1, "INSTANCE (an instance ID, a prefix of one, or a node ID)"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := checkExpiry(cmd, expires); err != nil {
				return err
			}
			if err := checkByAndReason(cmd, req.By, req.Reason); err != nil {
				return err
			}
			c, err := a.client(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			ctx, stop := cmdutil.Interruptible(cmd.Context())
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
			req.ExpiresIn = api.Duration(expires)
			if req.By == "" {
				req.By = a.author()
			}
			path := "/v1/instances/" + api.PathEscape(i.InstanceID) + "/" + m.verb
			if _, err := a.call(ctx, c, api.Request{Method: "POST", Path: path, Body: req}, nil); err != nil {
				return err
			}
			if m.after != nil {
				return m.after(ctx, c, i, before)
			}
			if m.marked != nil && !m.marked(i) {
				return a.printLine("%s: was not %s; nothing to undo.", shortID(i.InstanceID), m.mark)
			}
			return a.printLine("%s: %s", shortID(i.InstanceID), past(m.verb))
		},
		ValidArgsFunction: a.completeInstances,
	}
	cmd.Flags().StringVar(&req.Reason, "reason", "", "reason to record with the change")
	cmd.Flags().StringVar(&req.By, "by", "", "author to record with the change (default: user@host)")
	if m.expires {
		cmd.Flags().DurationVar(&expires, "expires-in", 0, "undo the change automatically after this duration (default: never)")
	}
	if m.flags != nil {
		m.flags(cmd)
	}
	return cmd
}

// maxExpiry is the largest value of --expires-in.
const maxExpiry = 366 * 24 * time.Hour

func checkExpiry(cmd *cobra.Command, d time.Duration) error {
	if cmd.Flags().Changed("expires-in") && (d <= 0 || d > maxExpiry) {
		return cmdutil.UsageError(cmd, "--expires-in is %v: it must be more than 0s and at most 366 days", d)
	}
	return nil
}

// checkByAndReason rejects an author or a reason that cannot be shown in a table.
func checkByAndReason(cmd *cobra.Command, by, reason string) error {
	for _, f := range []struct{ name, text string }{{"by", by}, {"reason", reason}} {
		switch {
		case !utf8.ValidString(f.text):
			return cmdutil.UsageError(cmd, "--%s is %q: it is not valid UTF-8", f.name, f.text)
		case strings.ContainsFunc(f.text, unicode.IsControl):
			return cmdutil.UsageError(cmd, "--%s is %q: it contains a control character", f.name, f.text)
		}
	}
	return nil
}

func past(verb string) string {
	return verb + "ed"
}

// instance resolves name, which is an instance ID, a node ID or a unique prefix of an
// instance ID.
func (a *app) instance(ctx context.Context, c *api.Client, name string) (api.Instance, error) {
	if strings.TrimSpace(name) == "" { // an empty prefix would match every ID
		return api.Instance{}, fsm.Errorf(fsm.CodeInvalidArgument, "the instance name is empty; see miwnode instances")
	}
	all, err := a.allInstances(ctx, c)
	if err != nil {
		return api.Instance{}, err
	}
	var near []api.Instance
	ids := map[string]bool{}
	for _, i := range all {
		if i.InstanceID == name {
			return i, nil
		}
		if i.NodeID == name && !strings.HasPrefix(i.InstanceID, "http:") || strings.HasPrefix(i.InstanceID, name) {
			near = append(near, i)
			ids[i.InstanceID] = true
		}
	}
	switch len(near) {
	case 1:
		return near[0], nil
	case 0:
		return api.Instance{}, a.qualifyNotFound(ctx, c, fsm.Errorf(fsm.CodeNotFound, "no instance %q; see miwnode instances", name))
	}
	return api.Instance{}, fsm.Errorf(fsm.CodeInvalidArgument, "%q is ambiguous: it matches %s; use a longer prefix", name, strings.Join(sorted(ids), ", "))
}

func (a *app) allInstances(ctx context.Context, c *api.Client) ([]api.Instance, error) {
	var all []api.Instance
	for after := ""; ; {
		var page api.Instances
		q := url.Values{}
		if after != "" {
			q.Set("after", after)
		}
		if _, err := a.call(ctx, c, api.Request{Method: "GET", Path: "/v1/instances", Query: q}, &page); err != nil {
			return nil, err
		}
		all = append(all, page.Instances...)
		if after = page.Next; after == "" {
			return all, nil
		}
	}
}

func (a *app) completeInstances(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
	c, err := a.client(cmd)
	if err != nil || len(args) > 0 {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	defer c.Close()
	all, err := a.allInstances(cmd.Context(), c)
	if err != nil {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	var names []string
	for _, i := range all {
		names = append(names, i.InstanceID)
	}
	return names, cobra.ShellCompDirectiveNoFileComp
}
