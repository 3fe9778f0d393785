package worker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"strings"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/lookup"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

// workerOp describes a command that changes a worker.
type workerOp struct {
	verb, short, long, example string
	args                       cobra.PositionalArgs
	use                        string
	// request builds the method, path and body of the request.
	request func(ctx context.Context, c *admin.Client, w wire.Worker, by string) (admin.Request, error)
	// waitUsage is the usage of --wait, or "" if the command has no such flag.
	waitUsage string
	// reached reports whether the wait is complete. It returns an error if it never will
	// be.
	reached func(w wire.Worker) (bool, error)
	done    func(w wire.Worker) string
	// watchesRun makes --wait continue with watchRun.
	watchesRun bool
}

func newWorkerOpCommand(a *cli.App, o workerOp) *cobra.Command {
	var by string
	var etag cli.PositiveInt
	var wait cli.WaitFlag
	cmd := &cobra.Command{
		Use: cmp.Or(o.use, o.verb+" WORKER"), Short: o.short, Long: o.long, Example: o.example, Args: o.args, ValidArgsFunction: lookup.CompleteWorkers(a),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := wait.Check(cmd); err != nil {
				return err
			}
			c, err := a.Client(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			ctx := cmd.Context()
			w, err := lookup.Worker(ctx, a, c, args[0])
			if err != nil {
				return err
			}
			req, err := o.request(ctx, c, w, cmp.Or(by, a.Author()))
			if err != nil {
				return err
			}
			req.IfMatch = uint64(etag)
			var resp wire.WorkerChanged
			if _, err := a.Call(ctx, c, req, &resp); err != nil {
				return err
			}
			before := w
			if resp.State != w.State {
				w.Error, w.Failing = nil, nil // they would read as the result of this command
			}
			w.State, w.StartRequested = resp.State, resp.StartRequested
			if wait.Text != "" {
				if w, err = awaitWorker(ctx, a, c, before, w, wait, o.reached, o.watchesRun); err != nil {
					return err
				}
			} else if o.waitUsage != "" {
				w.Pause = pauseOf(ctx, a, c, w)
			}
			return a.PrintLine("%s: %s", w.Name, o.done(w))
		},
	}
	if cmd.Args == nil {
		cmd.Args = cli.ExactArgs(1, workerArg)
	}
	cmd.Flags().StringVar(&by, "by", "", "author to record with the change (default: user@host)")
	cmd.Flags().Var(&etag, "etag", "apply the change only if the worker has this etag")
	if o.waitUsage != "" {
		wait.Declare(cmd, o.waitUsage)
	}
	return cmd
}

// pauseOf fetches the pause of a worker after a change. A pause that outlasted a stop
// becomes visible again with a start.
func pauseOf(ctx context.Context, a *cli.App, c *admin.Client, w wire.Worker) *wire.Mark {
	var now wire.Worker
	_, _ = a.Call(ctx, c, admin.Request{Method: "GET", Path: workerPath(w.WorkerID)}, &now) // the change has been made regardless
	return now.Pause
}

// simpleRequest returns a request builder for an operation whose only parameter is the
// author.
func simpleRequest(method, call string) func(context.Context, *admin.Client, wire.Worker, string) (admin.Request, error) {
	return func(_ context.Context, _ *admin.Client, w wire.Worker, by string) (admin.Request, error) {
		return admin.Request{Method: method, Path: workerPath(w.WorkerID) + call, Body: wire.WorkerRequest{By: by}}, nil
	}
}

func workerStartCommand(a *cli.App) *cobra.Command {
	return newWorkerOpCommand(a, workerOp{
		verb: "start", short: "Start a worker, now or as soon as it is loaded",
		example: `  miwnode worker start mailer
  miwnode worker start mailer --wait=30s`,
		request:   simpleRequest("POST", "/start"),
		waitUsage: "wait until the worker's run has lasted 2s or is done; --wait=1m sets a timeout", reached: workerRunning, watchesRun: true, done: workerSummary,
	})
}

func workerStopCommand(a *cli.App) *cobra.Command {
	return newWorkerOpCommand(a, workerOp{
		verb: "stop", short: "Stop a worker",
		long: `Stop a worker. Its run is asked to finish, and is forced to stop after the drain
timeout. A worker that is still loading does not start afterwards.`,
		example: `  miwnode worker stop mailer
  miwnode worker stop mailer --wait`,
		request: simpleRequest("POST", "/stop"), waitUsage: "wait until the worker has stopped; --wait=1m sets a timeout",
		reached: func(w wire.Worker) (bool, error) { return w.InstanceID == "" && !w.KeepsRunning, nil },
		done:    workerSummary,
	})
}

func workerDeleteCommand(a *cli.App) *cobra.Command {
	return newWorkerOpCommand(a, workerOp{
		verb: "delete", short: "Delete a worker in any state",
		example: "  miwnode worker delete mailer",
		request: simpleRequest("DELETE", ""),
		done: func(w wire.Worker) string {
			if w.InstanceID != "" {
				return fmt.Sprintf("deleted; its run on node %s is stopping", w.NodeID)
			}
			return "deleted"
		},
	})
}

// workerSummary describes the state of a worker in one line.
func workerSummary(w wire.Worker) string {
	text := w.State
	if w.State == "running" && w.NodeID != "" {
		text = fmt.Sprintf("running on node %s, token %d", w.NodeID, w.Token)
	}
	if remark := workerRemark(w); remark != "" {
		text += ", " + remark
	}
	return text
}

// workerLoaded reports whether the load has finished. It returns an error if the load
// failed.
func workerLoaded(w wire.Worker) (bool, error) {
	switch {
	case w.State == "loading":
		return false, nil
	case w.State == "running" && w.Error != nil, w.State == "load_failed" && w.Next != nil:
		return false, fmt.Errorf("%s could not be loaded: %s: %s; it keeps its old code, and worker rollback discards the change", w.Name, w.Error.Type, w.Error.Message)
	case w.State == "load_failed":
		return false, fmt.Errorf("%s could not be loaded: %s: %s", w.Name, w.Error.Type, w.Error.Message)
	}
	return true, nil
}

// workerRunning reports whether the worker is assigned to a node, or has already finished or failed.
func workerRunning(w wire.Worker) (bool, error) {
	switch w.State {
	case "loading":
		return false, nil
	case "load_failed":
		return workerLoaded(w)
	case "running":
		if w.Pause != nil {
			return false, fmt.Errorf("%s is started, but %s", w.Name, pauseRemark(w))
		}
		return w.Token != 0, nil
	}
	return true, nil
}

// awaitWorker checks the worker after each of its events, until reached returns true or an
// error. before is the worker before the command.
func awaitWorker(ctx context.Context, a *cli.App, c *admin.Client, before, w wire.Worker, wait cli.WaitFlag, reached func(wire.Worker) (bool, error), watchesRun bool) (wire.Worker, error) {
	ctx, cancel := wait.Limit(ctx)
	defer cancel()
	ctx, stop := cli.Interruptible(ctx)
	defer stop()
	check := func() (bool, error) {
		var now wire.Worker
		if _, err := a.Call(ctx, c, admin.Request{Method: "GET", Path: workerPath(w.WorkerID)}, &now); err != nil {
			return false, err
		}
		w = now
		return reached(w)
	}
	for {
		done, err := check()
		if done && watchesRun {
			return watchRun(ctx, a, c, before, w)
		}
		if done || err != nil {
			return w, workerWaitError(ctx, w, err)
		}
		q := url.Values{"key": {lookup.WorkerKey(w)}, "since": {fmt.Sprint(w.Revision)}}
		if err := c.Events(ctx, q, a.Timeout, func(admin.StreamEvent) bool { return false }); err != nil {
			return w, workerWaitError(ctx, w, err)
		}
	}
}

// workerWaitError adds the state of the worker to the error of a wait that timed out or
// was interrupted.
func workerWaitError(ctx context.Context, w wire.Worker, err error) error {
	if err == nil {
		return nil
	}
	if errors.Is(context.Cause(ctx), cli.ErrWaitExpired) {
		return cli.WithExitCode(cli.ExitWaitTimeout, fmt.Errorf("wait timed out: %s is %s", w.Name, workerSummary(w)))
	}
	if sig, ok := errors.AsType[*cli.SignalError](context.Cause(ctx)); ok {
		return cli.WithExitCode(cli.ExitSignal+int(sig.Signal), fmt.Errorf("%v: %s is %s", sig, w.Name, workerSummary(w)))
	}
	return err
}

func workerTagCommand(a *cli.App) *cobra.Command {
	var by string
	cmd := &cobra.Command{
		Use: "tag WORKER KEY=VALUE... KEY-...", Short: "Set (KEY=VALUE) or remove (KEY-) worker tags",
		Example: `  miwnode worker tag mailer team=mail zone=1
  miwnode worker tag mailer zone-`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) < 2 {
				return cli.UsageError(cmd, "%s is missing", [...]string{workerArg, "KEY=VALUE"}[len(args)])
			}
			return nil
		},
		ValidArgsFunction: lookup.CompleteWorkers(a),
		RunE: func(cmd *cobra.Command, args []string) error {
			change, err := tagChanges(cmd, args[1:])
			if err != nil {
				return err
			}
			c, err := a.Client(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			return tagWorker(cmd.Context(), a, c, args[0], change, cmp.Or(by, a.Author()))
		},
	}
	cmd.Flags().StringVar(&by, "by", "", "author to record with the change (default: user@host)")
	return cmd
}

// tagChanges parses KEY=VALUE and KEY- arguments into a function that applies them.
func tagChanges(cmd *cobra.Command, words []string) (func(tags map[string]string), error) {
	if err := checkUTF8(cmd, words...); err != nil {
		return nil, err
	}
	set, drop := map[string]string{}, map[string]bool{}
	for _, word := range words {
		k, v, ok := strings.Cut(word, "=")
		if !ok {
			k = strings.TrimSuffix(word, "-")
		}
		switch before, twice := set[k]; {
		case k == "" || !ok && k == word:
			return nil, cli.UsageError(cmd, "invalid tag %q: it must be KEY=VALUE, or KEY- to remove a tag", word)
		case twice && !ok, ok && drop[k]:
			return nil, cli.UsageError(cmd, "tag %q cannot be both set and removed", k)
		case twice && before != v:
			return nil, cli.UsageError(cmd, "tag %q cannot be both %q and %q", k, before, v)
		case ok:
			set[k] = v
		default:
			drop[k] = true
		}
	}
	return func(tags map[string]string) {
		for k := range drop {
			delete(tags, k)
		}
		maps.Copy(tags, set)
	}, nil
}

// tagWorker replaces the tags of a worker with the result of change. It retries if the
// worker was modified concurrently.
func tagWorker(ctx context.Context, a *cli.App, c *admin.Client, name string, change func(map[string]string), by string) error {
	for {
		w, err := lookup.Worker(ctx, a, c, name)
		if err != nil {
			return err
		}
		change(w.Tags)
		_, err = a.Call(ctx, c, admin.Request{
			Method: "PUT", Path: workerPath(w.WorkerID) + "/tags", Body: wire.WorkerTagsRequest{Tags: w.Tags, By: by}, IfMatch: w.Etag,
		}, nil)
		if errors.Is(err, fsm.ErrETagMismatch) {
			continue
		}
		if err != nil {
			return err
		}
		return a.PrintLine("%s: %s", w.Name, cli.Cell(w.Tags))
	}
}
