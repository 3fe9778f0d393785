package query

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/lookup"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/base/printable"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
	"github.com/miwnode/miwnode/internal/wire"
)

func EventsCommand(a *cli.App) *cobra.Command {
	var since int64
	var kind, key string
	var count int
	cmd := &cobra.Command{
		Use: "events", Short: "Stream cluster events", Args: cli.NoArgs,
		Long: `Stream cluster events until Ctrl-C, or until --count events have been printed.

If the connection breaks and the node returns within --timeout, the stream resumes
after the last printed event, so none is missed. Otherwise the command exits with
code 69; increase --timeout to wait through a restart. A reader that falls too far
behind receives a resync event.

With --since 0, the stream starts with all events that the cluster retains.`,
		Example: `  miwnode events
  miwnode events --timeout 10m    # resume after an outage of up to ten minutes
  miwnode events --type 'lease.*' --key mailer
  miwnode events --since 0 --count 20 -o json`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := a.Client(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			ctx, stop := cli.Interruptible(cmd.Context())
			defer stop()
			if err := checkEventType(kind); err != nil {
				return cli.UsageError(cmd, "--type is %q: %v", kind, err)
			}
			if count < 0 {
				return cli.UsageError(cmd, "--count is %d: it must not be negative", count)
			}
			now, err := a.Revision(ctx, c)
			if err != nil {
				return err
			}
			if since > 0 && uint64(since) > now { // the node's replica may be behind
				var page wire.Instances
				q := url.Values{"limit": {"1"}, "consistency": {"linearizable"}}
				if _, err := a.Call(ctx, c, admin.Request{Method: "GET", Path: "/v1/instances", Query: q}, &page); err != nil {
					return err
				}
				now = page.Revision
			}
			if since > 0 && uint64(since) > now {
				return cli.UsageError(cmd, "--since is %d, but the current revision is %d: omit --since to stream new events", since, now)
			}
			// Start from an explicit revision, so that the stream can resume even if it
			// breaks before the first event.
			query := url.Values{"since": {strconv.FormatUint(now, 10)}}
			if cmd.Flags().Changed("since") {
				query.Set("since", strconv.FormatInt(since, 10))
			}
			cli.SetIfGiven(query, "type", kind)
			if key != "" {
				if key, err = lookup.LeaseKey(ctx, a, c, "events", key); err != nil {
					return err
				}
				query.Set("key", key)
			}
			return follow(ctx, a, c, query, count)
		},
	}
	a.OutputFlag(cmd, "output format: json prints one event per line")
	cmd.Flags().Int64Var(&since, "since", 0, "start after this revision (default: the current revision)")
	cmd.Flags().StringVar(&kind, "type", "", "show only this event type, or a prefix such as lease.*")
	cmd.Flags().StringVar(&key, "key", "", "show only events of this key, or of the worker with this name or ID")
	cmd.Flags().IntVar(&count, "count", 0, "exit after this many events (default: no limit)")
	return cmd
}

// checkEventType returns an error unless kind is empty, an event type, or a prefix of one
// followed by *.
func checkEventType(kind string) error {
	if kind == "" {
		return nil
	}
	prefix, any := strings.CutSuffix(kind, "*")
	var families []string
	for t := fsm.EventType(1); t.String() != "unknown"; t++ {
		name := t.String()
		if name == kind || any && strings.HasPrefix(name, prefix) {
			return nil
		}
		family, _, _ := strings.Cut(name, ".")
		if family += ".*"; !slices.Contains(families, family) {
			families = append(families, family)
		}
	}
	return fmt.Errorf("unknown event type; valid prefixes are %s", strings.Join(families, ", "))
}

func follow(ctx context.Context, a *cli.App, c *admin.Client, query url.Values, count int) error {
	shown, noted := 0, false
	show := func(e admin.StreamEvent) bool {
		var resync wire.Resync
		if e.Type == "resync" && json.Unmarshal(e.Data, &resync) == nil && resync.Initial {
			if !noted {
				fmt.Fprintln(a.Stderr, "miwnode: the cluster has dropped some older events; showing those that it retains")
			}
			noted = true
			return true
		}
		if a.Output == "json" {
			fmt.Fprintf(a.Stdout, "%s\n", e.Data)
		} else {
			_ = a.PrintLine("%s", eventLine(e))
		}
		shown++
		return shown != count
	}
	ended := make(chan error, 1)
	go func() { ended <- c.Events(ctx, query, a.Timeout, show) }()
	var err error
	select {
	case err = <-ended:
	case <-ctx.Done(): // show may be blocked on a pipe that nobody reads
		err = context.Cause(ctx)
	}
	if errors.Is(context.Cause(ctx), cli.ErrInterrupted) {
		return nil
	}
	if _, gone := errors.AsType[*apiclient.UnreachableError](err); gone {
		return fmt.Errorf("the node did not return within --timeout (%v): %w", a.Timeout, err)
	}
	return err
}

// eventLine formats an event for display.
func eventLine(e admin.StreamEvent) string {
	if e.Type == "resync" {
		return fmt.Sprintf("%-24s this stream missed some events: read the current state again before you continue", e.Type)
	}
	var v wire.Event
	if err := json.Unmarshal(e.Data, &v); err != nil {
		return fmt.Sprintf("%-24s %s", e.Type, e.Data)
	}
	words := []string{cli.Cell(v.At), fmt.Sprintf("%-20s", v.Type)}
	add := func(name, value string) {
		if value != "" {
			words = append(words, name+"="+value)
		}
	}
	number := func(name string, n uint64) {
		if n != 0 {
			add(name, strconv.FormatUint(n, 10))
		}
	}
	add("key", quoted(v.Key))
	number("token", v.Token)
	add("instance", v.InstanceID)
	add("node", v.NodeID)
	add("name", quoted(v.Name))
	add("to", v.To)
	add("reason", quoted(v.Reason))
	add("by", quoted(v.By))
	if v.Type == fsm.EventScheduleDefined.String() {
		add("expression", quoted(v.Detail))
	} else {
		add("because", quoted(v.Detail))
	}
	number("term", v.Term)
	number("version", v.Version)
	return strings.Join(words, " ")
}

// quoted quotes s if it would not read as a single word.
func quoted(s string) string {
	if strings.ContainsAny(s, " \t\n\"=") || printable.Escape(s) != s {
		return strconv.Quote(s)
	}
	return s
}
