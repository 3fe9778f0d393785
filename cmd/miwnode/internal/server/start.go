package server

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/coord/worker/execrt"
	"github.com/miwnode/miwnode/coord/worker/wasmrt"
	"github.com/miwnode/miwnode/internal/app/builtin"
	"github.com/miwnode/miwnode/internal/app/service"
	"github.com/miwnode/miwnode/internal/app/settings"
	"github.com/miwnode/miwnode/internal/base/asynclog"
	"github.com/miwnode/miwnode/internal/base/metric"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/node"
)

// Command returns the start command, which reads its environment with lookupEnv and looks for
// misspelt variables in environ. If addWork is not nil, it is called before the node runs.
func Command(lookupEnv func(string) (string, bool), environ []string, addWork func(*service.Service) error) *cobra.Command {
	var file stringFlag
	var printConfig, checkConfig bool
	cmd := &cobra.Command{
		Use: "start", Short: "Run a node", Args: cli.NoArgs,
		Long: `Run a node until SIGINT or SIGTERM, and then hand its work over. Without flags, the
node is a cluster of one. On Kubernetes or with a --bind beyond loopback, that takes
--bootstrap-expect 1.

To give it work, declare the same on every node:

  --singleton KEY=CMD    run a command on exactly one node
  --crontab FILE         run each cron job on one node
  --group FILE           spread commands over the nodes

To form a cluster, start three nodes with:

  --data-dir DIR         a directory of the node's own, which survives restarts
  --bind :7400           the port at which the other nodes reach it
  --join HOSTS           the other nodes, or one name that resolves to all
  --bootstrap-expect 3   how many nodes form the cluster
  --secret-file FILE     the same secret on every node, from miwnode keygen

Most clusters need no other flag. Each setting is also an environment variable, and a
key in the YAML file of --config. Flags override the environment, which overrides the
file. Repeatable flags are lists in the file and comma-separated in the environment
(--singleton is separated by newlines).

A command gets MIW_KEY, MIW_TOKEN and MIW_ADDR in its environment, and no shell runs
it unless it is in a crontab. It receives SIGTERM when it must stop, and is killed
with its descendants before the lease can pass to another node. "miwnode exec --help"
has the exceptions.

Anyone with the secret or full access to the API can run commands as the node's user,
unless --workers=false is set. Without a secret or a token file, a port on loopback
serves only the node's own user and root.

SIGHUP reloads the credentials, group files and crontabs. A second SIGINT or SIGTERM,
at least one second after the first, makes the node exit immediately. A node that has
to join its cluster anew (see miwnode rejoin) restarts in place.

The formats of group files and crontabs are in
https://github.com/miwnode/miwnode/blob/main/docs/commands.md.`,
		Example: `  miwnode start
  miwnode start --singleton mailer='./mailer --queue main'
  miwnode start --group shards.yaml
  miwnode start --crontab jobs.cron

  # three nodes on one machine
  miwnode start --data-dir n1 --bind 127.0.0.1:7401 --api off --bootstrap-expect 3 --join 127.0.0.1:7402
  miwnode start --data-dir n2 --bind 127.0.0.1:7402 --api off --bootstrap-expect 3 --join 127.0.0.1:7401
  miwnode start --data-dir n3 --bind 127.0.0.1:7403 --api off --bootstrap-expect 3 --join 127.0.0.1:7401

  miwnode start --config miw.yaml --check-config`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			stdout := cmd.OutOrStdout()
			r := &reloader{configFile: settings.ConfigPath(file.given, lookupEnv)}
			r.resolve = func() (settings.Values, error) { return settings.Resolve(givenFlags(cmd), file.given, lookupEnv) }
			if !printConfig && !checkConfig {
				// Never stopped, so that SIGHUP cannot kill a node that is starting or exiting.
				r.hangups = cli.NotifySignals(syscall.SIGHUP).C
			}
			s, fileErr := r.resolve()
			if printConfig {
				if fileErr != nil {
					return cli.WithExitCode(cli.ExitUsage, fileErr)
				}
				return s.Print(stdout)
			}
			cfg, err := build(s, cmd.ErrOrStderr())
			if checkConfig {
				err = errors.Join(err, cfg.checkHost())
			} else {
				err = errors.Join(err, settings.CheckPod(environ, cfg.Node))
			}
			cfg.unknown, err = settings.CheckVariables(environ, cfg.Node, r.configFile, errors.Join(fileErr, err))
			if err != nil {
				return cli.WithExitCode(cli.ExitUsage, err)
			}
			if checkConfig {
				for _, warning := range slices.Concat(cfg.warnings(), unnamedEntries(cfg.crontabs), cfg.containerNotes(environ)) {
					if err := cli.PrintLine(stdout, "note: %s", warning); err != nil {
						return err
					}
				}
				_, err := fmt.Fprintln(stdout, "the configuration is valid")
				return err
			}
			q := cli.NotifySignals(os.Interrupt, syscall.SIGTERM) // from here on, these signals do not kill the process
			defer q.Stop()
			err = runNode(cmd.Context(), cfg, r, q.C, addWork)
			if errors.Is(err, node.ErrRejoin) {
				return service.Restart(err, r.log, q.C)
			}
			return err
		},
	}
	addSettingFlags(cmd)
	cmd.Flags().Var(&file, "config", "YAML file with settings [$MIW_CONFIG]")
	cmd.Flags().BoolVar(&printConfig, "print-config", false, "print the effective settings with their origins, and exit")
	cmd.Flags().BoolVar(&checkConfig, "check-config", false, "validate the settings, report all errors, and exit")
	return cmd
}

// runNode runs a node with its API, singletons, groups, schedules and workers until a signal
// arrives or the node fails. The process is expected to exit or restart when it returns.
func runNode(ctx context.Context, cfg startConfig, r *reloader, signals <-chan os.Signal, addWork func(*service.Service) error) error {
	asynclog.CatchSIGPIPE()
	defer asynclog.Flush(cfg.Logger)
	if err := cfg.checkGuard(); err != nil {
		return err
	}
	// The node need not exit over a stuck run: the guard kills a command by the same
	// deadline, and a module stops when its context is canceled.
	svc, err := service.New(cfg.Config, coord.StuckConfig{WhenLost: coord.PolicyReport})
	if err != nil {
		return err
	}
	cfg.logWarnings(svc.Log)
	svc.NotifySystemd(os.Getenv(service.NotifyVariable))
	if err := os.Unsetenv(service.NotifyVariable); err != nil { // commands must not inherit it
		return err
	}
	groups, err := newGroupService(svc, cfg)
	if err != nil {
		return err
	}
	for _, s := range cfg.singletons {
		if err := addSingleton(svc, s, cfg); err != nil {
			return err
		}
	}
	if err := setCrontabs(svc, cfg.crontabs, cfg); err != nil {
		return err
	}
	if addWork != nil {
		if err := addWork(svc); err != nil {
			return err
		}
	}
	svc.AddRuntime(wasmrt.Default())
	svc.AddRuntime(execrt.Default())
	svc.NeedsSocket = builtin.GuardAvailable() == nil // commands reach their node through it
	if err := svc.Listen(api.WithMetrics(metric.Func(r.collect))); err != nil {
		return err
	}
	r.started, r.service, r.groups, r.log = cfg, svc, groups, svc.Log
	stopped := make(chan struct{})
	defer close(stopped)
	go r.run(stopped) // not waited for, because reading a file may block
	return svc.Run(ctx, signals)
}

func (c startConfig) logWarnings(log *slog.Logger) {
	for _, warning := range c.warnings() {
		log.Warn(warning)
	}
}
