package worker

import (
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

const reloadWaitUsage = "wait until the worker is loaded and its new run has lasted 2s; --wait=1m sets a timeout"

func workerReloadCommand(a *cli.App) *cobra.Command {
	var req wire.ChangeWorkerRequest
	var env []string
	var config string
	var noArgs bool
	changesSettings := func() bool {
		return req.Args != nil || req.UnsetConfig || len(req.Env)+len(req.UnsetEnv)+len(req.Config)+len(req.Restart) > 0
	}
	cmd := newWorkerOpCommand(a, workerOp{
		verb: "reload", short: "Reload a worker, optionally with new code or settings",
		long: `Load new code for a worker from --source, change its settings, or both. Without
--source, the cluster's stored copy is loaded again; later edits to the original file
are not read. The worker keeps its checkpoint and the settings that you do not name.

A running worker keeps its old code and settings until the new code is ready, and also
if the new code fails to load. A failed worker runs again. A worker whose earlier load
failed starts if a start was requested.

If the timeout of --wait expires after the load, the command says so and exits with 0.
Allow for the time that the old run takes to stop.`,
		example: `  miwnode worker reload mailer --source ./mailer.sh --wait    # load the file's current contents
  miwnode worker reload mailer --env QUEUE=bulk --wait        # change one variable
  miwnode worker reload mailer                                # load the stored code again`,
		request: func(ctx context.Context, c *admin.Client, w wire.Worker, by string) (admin.Request, error) {
			notes, err := checkEnvChange(w, req)
			if err != nil {
				return admin.Request{}, cli.WithExitCode(cli.ExitUsage, err)
			}
			for _, note := range notes {
				a.Note("%s", note)
			}
			if req.Source != "" {
				req.Source, err = resolveSource(ctx, a, c, w.Runtime, req.Source)
			} else if req.SHA256 == "" && (w.Next != nil || !changesSettings()) {
				noteSameCode(a, w)
			}
			req.By = by
			return admin.Request{Method: "POST", Path: workerPath(w.WorkerID) + "/reload", Body: req}, err
		},
		waitUsage: reloadWaitUsage, reached: workerLoaded, watchesRun: true, done: workerSummary,
	})
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) (err error) {
		if noArgs && req.Args != nil {
			return cli.UsageError(cmd, "--arg and --no-args cannot be used together")
		} else if noArgs {
			req.Args = []string{}
		}
		if req.Env, req.Config, err = parseWorkerSettings(a, cmd, env, config); err != nil {
			return err
		}
		if err := checkEnvNames(req.Env); err != nil {
			return cli.UsageError(cmd, "%v", err)
		}
		if req.Config == nil && cmd.Flag("config").Changed {
			return cli.UsageError(cmd, "--config is empty: give JSON, or null to remove the configuration")
		}
		if req.Restart == "" && cmd.Flag("restart").Changed {
			return cli.UsageError(cmd, "--restart is empty: give on_failure, always or never")
		}
		req.UnsetConfig = strings.TrimSpace(string(req.Config)) == "null"
		if req.Source == "" && cmd.Flag("source").Changed && changesSettings() {
			return cli.UsageError(cmd, "--source is empty: give the new code, or omit the flag to change only the settings")
		}
		if req.SHA256 == "" && cmd.Flag("sha256").Changed {
			a.Note("--sha256 is empty, so the code is not checked against a digest")
		}
		return checkUTF8(cmd, slices.Concat(req.Args, env, req.UnsetEnv)...)
	}
	f := cmd.Flags()
	sourceFlags(cmd, &req.Source, &req.SHA256)
	f.StringArrayVar(&req.Args, "arg", nil, "argument to pass to the worker (repeatable; replaces all arguments)")
	f.BoolVar(&noArgs, "no-args", false, "remove all arguments")
	f.StringArrayVar(&env, "env", nil, "environment variable to set, as KEY=VALUE (repeatable)")
	f.StringArrayVar(&req.UnsetEnv, "unset-env", nil, "environment variable to remove (repeatable)")
	f.StringVar(&config, "config", "", "new configuration as JSON, @FILE to read it from a file, or null to remove it")
	f.StringVar(&req.Restart, "restart", "", "new restart policy: on_failure, always or never")
	cli.CompleteWords(cmd, "restart", "on_failure", "always", "never")
	return cmd
}

func workerRollbackCommand(a *cli.App) *cobra.Command {
	return newWorkerOpCommand(a, workerOp{
		verb: "rollback", short: "Return a worker to its previous code",
		long: `Reload the code that a worker had before its current code, so a second rollback undoes
the first. After a failed load, return to the code that was last loaded. The worker
keeps its settings and its checkpoint.`,
		example:   "  miwnode worker rollback mailer --wait",
		request:   simpleRequest("POST", "/rollback"),
		waitUsage: reloadWaitUsage, reached: workerLoaded, watchesRun: true, done: workerSummary,
	})
}

// noteSameCode prints which code a reload without --source loads.
func noteSameCode(a *cli.App, w wire.Worker) {
	source, digest := w.Source, w.SHA256
	if w.Next != nil {
		source, digest = w.Next.Source, w.Next.SHA256
	}
	if digest != "" { // a function worker has no stored code
		a.Note("reloading the same code, the cluster's copy of %s (sha256 %.12s); use --source FILE to load new or edited code", source, digest)
	}
}
