// Package worker has miwnode worker and its subcommands.
package worker

import (
	"context"
	"encoding/json"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/describe"
	"github.com/miwnode/miwnode/cmd/miwnode/internal/lookup"
	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

const workerArg = "WORKER (a name, an ID, or an ID prefix of at least 8 characters)"

func Command(a *cli.App) *cobra.Command {
	cmd := &cobra.Command{
		Use: "worker", Short: "Manage workers, which are programs that the cluster stores and runs",
		Long: `A worker is a program that the cluster stores, loads and runs on one node at a time:
a command (runtime exec) or a WASI module (runtime wasm).

A worker is loaded first, which validates its code. Once started, it runs on a node
that the cluster chooses, and moves to another if that node goes away. Nodes fetch
the code from each other.

The commands why, move, pin, unpin, pause and resume accept the name or ID of a
worker. Use workers/NAME if a workload has the same name. A pin or a pause remains
in effect after the worker is stopped.`,
		Example: `  miwnode worker create mailer --source ./mailer.sh --start --wait
  miwnode worker show mailer
  miwnode worker reload mailer --source ./mailer2.sh
  miwnode worker stop mailer
  miwnode worker delete mailer`,
		Args: cli.SubcommandOnly,
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(
		workerCreateCommand(a), workerStartCommand(a), workerStopCommand(a), workerReloadCommand(a), workerRollbackCommand(a), workerTagCommand(a), workerDeleteCommand(a),
		ListCommand(a, "list", "  miwnode worker list"), workerShowCommand(a), workerLogsCommand(a),
	)
	return cmd
}

// ListCommand returns the command that lists workers, which is both "workers" and
// "worker list".
func ListCommand(a *cli.App, use, command string) *cobra.Command {
	var page cli.Paging
	var state, runtime string
	var tags []string
	return a.NewReadCommand(cli.ReadCommand{
		Use: use, Short: "List workers with their state and node",
		Example: command + "\n" + command + " --state load_failed\n" + command + " --tag team=mail --tag zone=1 -o json",
		Path:    "/v1/workers",
		Flags: func(cmd *cobra.Command) {
			page.Flags(cmd)
			cmd.Flags().StringVar(&state, "state", "", "show only workers in this state")
			cmd.Flags().StringVar(&runtime, "runtime", "", "show only workers with this runtime")
			cmd.Flags().StringArrayVar(&tags, "tag", nil, "show only workers with this tag, as KEY=VALUE (repeatable; all must match)")
			cli.CompleteWords(cmd, "state", "loading", "stopped", "running", "load_failed", "failed")
			cli.CompleteWords(cmd, "runtime", "exec", "wasm", "func")
		},
		Query: func([]string) url.Values {
			q := page.Query()
			cli.SetIfGiven(q, "state", state)
			cli.SetIfGiven(q, "runtime", runtime)
			if len(tags) > 0 {
				q["tag"] = tags
			}
			return q
		},
		Show: cli.Decoded(func(resp wire.Workers) error {
			switch {
			case len(resp.Workers) == 0 && page.After != "":
				return a.PrintEndOfList(page)
			case len(resp.Workers) == 0 && (state != "" || runtime != "" || len(tags) > 0):
				return a.PrintLine("No worker matches the filter.")
			case len(resp.Workers) == 0:
				return a.PrintLine("No workers. Try: miwnode worker create%s demo --source ./demo.sh --start", a.TargetFlags())
			}
			t := cli.NewTable(a.Stdout, "NAME", "STATE", "RUNTIME", "NODE", "CHANGED", "SOURCE", "TAGS", "REASON", "ID")
			for _, w := range cli.SortedByName(resp.Workers, func(w wire.Worker) string { return w.Name }) {
				t.Row(w.Name, w.State, w.Runtime, w.NodeID, cli.Age(w.ChangedAt), w.Source, w.Tags, workerRemark(w), w.WorkerID)
			}
			if err := a.FlushPage(t, resp.Next); err != nil {
				return err
			}
			return noteRedaction(a, resp.Workers[0])
		}),
	})
}

// noteRedaction says what the node has hidden, if anything.
func noteRedaction(a *cli.App, w wire.Worker) error {
	if !w.Redacted {
		return nil
	}
	return a.PrintLine("The token is read-only: arguments, environment values, config and error messages are hidden.")
}

// workerRemark describes what the state of a worker does not show, such as a pause or an
// error.
func workerRemark(w wire.Worker) string {
	var parts []string
	switch {
	case w.Pause != nil:
		parts = append(parts, "but "+pauseRemark(w))
	case w.State == "loading" && w.KeepsRunning && w.InstanceID != "":
		parts = append(parts, "the old code keeps running meanwhile")
	case w.Switching:
		parts = append(parts, "switching to the reloaded code")
	case w.State == "loading" && w.StartRequested:
		parts = append(parts, "starts once it is loaded")
	case w.State == "load_failed" && w.StartRequested:
		parts = append(parts, "starts once a reload succeeds")
	case w.State == "running" && w.InstanceID == "" && w.Lacks == "":
		parts = append(parts, "waiting to be assigned to a node")
	case w.State == "stopped" && w.InstanceID != "":
		parts = append(parts, "still stopping")
	}
	if w.Lacks != "" {
		parts = append(parts, lacksRemark(w.State, w.Lacks))
	}
	if w.Failing != nil {
		parts = append(parts, failingRemark(*w.Failing, time.Now()))
	}
	if w.Error != nil {
		what := ""
		if w.State == "running" || w.KeepsRunning {
			what = "reload failed: "
		}
		parts = append(parts, what+workerErrorText(*w.Error))
	}
	return strings.Join(parts, "; ")
}

// lacksRemark adds to lacks that a load times out if nodes run workers but none provides
// the runtime. The other waits have no timeout.
func lacksRemark(state, lacks string) string {
	if state == "loading" && strings.HasPrefix(lacks, "no node provides") {
		return lacks + "; the load fails if none appears within 30s, and worker reload retries it"
	}
	return lacks
}

// pauseRemark describes the pause of a worker and how to end it.
// settingsRemark says which of a declared worker's stored settings apply, unless all do.
func settingsRemark(w wire.Worker) string {
	const own = "a run has those that its replica declares, which may differ from the stored ones below"
	switch {
	case !w.Declared || slices.Contains(w.Overrides, "*"):
		return ""
	case len(w.Overrides) == 0:
		return own
	}
	return own + ", except for " + strings.Join(w.Overrides, ", ")
}

func pauseRemark(w wire.Worker) string {
	p := w.Pause
	return fmt.Sprintf("paused%s%s; run miwnode resume %s to continue", describe.Expiry(p.At, p.ExpiresIn), describe.Attribution(p.Reason, p.By), w.WorkerID)
}

// failingRemark describes the recent failures of a worker.
func failingRemark(f wire.WorkerFailing, now time.Time) string {
	times := "once"
	if f.Count > 1 {
		times = fmt.Sprintf("%d times in a row", f.Count)
	}
	why := workerErrorText(f.Error)
	switch {
	case f.NextTry == nil && f.Error.Type == worker.TypeStalled:
		return fmt.Sprintf("failing: the run stalled %s, last %s ago on node %s: %s", times, cli.Age(f.At), f.NodeID, why)
	case f.NextTry == nil:
		return fmt.Sprintf("failed to load on its assigned node %s, %s, last %s ago: %s", f.NodeID, times, cli.Age(f.At), why)
	case now.Before(*f.NextTry):
		return fmt.Sprintf("failing: the run failed %s, next attempt in %s: %s", times, cli.ShortDuration(f.NextTry.Sub(now).Round(100*time.Millisecond)), why)
	}
	return fmt.Sprintf("failing: the run failed %s, last %s ago, and was restarted: %s", times, cli.Age(f.At), why)
}

func workerShowCommand(a *cli.App) *cobra.Command {
	var client *admin.Client
	var ctx context.Context
	cmd := a.NewReadCommand(cli.ReadCommand{
		Use: "show WORKER", Short: "Show a worker with its sources, recent runs and events",
		Example: `  miwnode worker show mailer
  miwnode worker show mailer -o json`,
		Args: cli.ExactArgs(1, workerArg),
		Find: func(callCtx context.Context, c *admin.Client, args []string) (string, url.Values, error) {
			client, ctx = c, callCtx
			w, err := lookup.Worker(callCtx, a, c, args[0])
			return workerPath(w.WorkerID), url.Values{}, err
		},
		Show: cli.Decoded(func(w wire.Worker) error {
			if err := showWorker(ctx, a, client, w); err != nil {
				return err
			}
			return noteRedaction(a, w)
		}),
	})
	cmd.ValidArgsFunction = lookup.CompleteWorkers(a)
	return cmd
}

func workerPath(id string) string { return "/v1/workers/" + url.PathEscape(id) }

func showWorker(ctx context.Context, a *cli.App, c *admin.Client, w wire.Worker) error {
	head := cli.NewTable(a.Stdout, "worker", w.Name)
	add := func(name string, value any) {
		if text := cli.Cell(value); text != "-" {
			head.Row(name, text)
		}
	}
	add("id", w.WorkerID)
	add("state", w.State)
	add("because", workerRemark(w))
	add("runtime", w.Runtime)
	add("node", w.NodeID)
	if w.Token != 0 {
		add("token", w.Token)
	}
	add("settings", settingsRemark(w))
	add("restart", w.Restart)
	if w.StallTimeout != 0 {
		add("stall timeout", time.Duration(w.StallTimeout))
	}
	if len(w.Args) > 0 {
		add("args", strings.Join(w.Args, " "))
	}
	if w.Redacted {
		for name := range w.Env {
			w.Env[name] = "(hidden)"
		}
	}
	add("env", w.Env)
	add("config", string(w.Config))
	add("tags", w.Tags)
	add("created", w.CreatedAt)
	add("etag", w.Etag)
	if err := head.Flush(); err != nil {
		return err
	}
	fmt.Fprintln(a.Stdout)
	t := cli.NewTable(a.Stdout, "SOURCE", "ADDED", "BY", "SIZE", "SHA256")
	for _, s := range slices.Backward(w.History) {
		size := ""
		if s.Size > 0 {
			size = fmt.Sprint(s.Size)
		}
		t.Row(s.Source, s.At, s.By, size, s.SHA256)
	}
	if err := t.Flush(); err != nil {
		return err
	}
	if err := showWorkerRuns(ctx, a, c, w); err != nil {
		return err
	}
	return showWorkerEvents(ctx, a, c, w)
}

// The numbers of runs and events that "worker show" prints.
const (
	shownRuns   = 5
	shownEvents = 15
)

// showWorkerRuns prints the recent runs of a worker, newest first.
func showWorkerRuns(ctx context.Context, a *cli.App, c *admin.Client, w wire.Worker) error {
	var h wire.History
	q := url.Values{"key": {lookup.WorkerKey(w)}, "limit": {fmt.Sprint(shownRuns)}}
	if _, err := a.Call(ctx, c, admin.Request{Method: "GET", Path: "/v1/history", Query: q}, &h); err != nil {
		return err
	}
	if len(h.Entries) == 0 {
		return nil
	}
	fmt.Fprintln(a.Stdout)
	t := cli.NewTable(a.Stdout, "RAN ON", "FROM", "UNTIL", "ENDED", "TOKEN")
	ending := describe.GrantEndings(ctx, a, c)
	for _, e := range slices.Backward(h.Entries) {
		ended, _, _ := ending(e)
		t.Row(e.NodeID, e.GrantedAt, e.EndedAt, ended, e.Token)
	}
	return t.Flush()
}

// showWorkerEvents prints the recent events of a worker that the cluster still retains.
func showWorkerEvents(ctx context.Context, a *cli.App, c *admin.Client, w wire.Worker) error {
	ctx, cancel := context.WithTimeout(ctx, a.Timeout)
	defer cancel()
	q := url.Values{"key": {lookup.WorkerKey(w)}, "type": {"worker.*"}, "since": {"0"}}
	events, err := c.PastEvents(ctx, q)
	events = slices.DeleteFunc(events, func(e admin.StreamEvent) bool { return e.Type == "resync" })
	if err != nil || len(events) == 0 {
		return err
	}
	fmt.Fprintln(a.Stdout)
	t := cli.NewTable(a.Stdout, "WHEN", "EVENT", "BY", "NODE", "REASON")
	for _, e := range events[max(0, len(events)-shownEvents):] {
		var v wire.Event
		if json.Unmarshal(e.Data, &v) != nil {
			continue
		}
		because := ""
		if v.Error != nil {
			because = workerErrorText(*v.Error)
		}
		t.Row(v.At, v.Type, v.By, v.NodeID, because)
	}
	return t.Flush()
}

// workerErrorText returns the message of e after its type, unless the message begins with that.
func workerErrorText(e wire.WorkerError) string {
	return e.Type + ": " + strings.TrimPrefix(e.Message, e.Type+": ")
}
