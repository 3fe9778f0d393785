package server

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/cmd/miwnode/internal/cmdutil"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/coord/worker/execrt"
	"github.com/miwnode/miwnode/coord/worker/wasmrt"
	"github.com/miwnode/miwnode/internal/app/builtin"
	"github.com/miwnode/miwnode/internal/app/service"
	"github.com/miwnode/miwnode/internal/app/settings"
	"github.com/miwnode/miwnode/internal/base/asynclog"
	"github.com/miwnode/miwnode/node"
)

// Command returns the start command, which reads its environment with lookupEnv and looks for
// misspelt variables in environ. If addWork is not nil, it is called before the node runs.
func Command(lookupEnv func(string) (string, bool), environ []string, addWork func(*service.Service) error) *cobra.Command {
	var file stringFlag
	var printConfig, checkConfig bool
	cmd := &cobra.Command{
		Use: "start", Short: "Run a node", Args: cmdutil.NoArgs,
		Long: `Run a node until SIGINT or SIGTERM. The node then shuts down gracefully: it drains
its work, releases its leases and transfers leadership. A second signal, at least
one second after the first, makes it exit immediately. A node that has to join its
cluster anew (see miwnode rejoin) restarts in place and keeps its process ID.

SIGHUP reloads the certificates, keys, secret, API tokens, group files and crontabs.
Added workloads start, removed ones drain, and those with a new command are
restarted; the others keep running. A changed crontab entry applies from its next
run. If a file is missing or invalid, the node keeps its previous contents and logs
why. Other changes in --config are logged and need a restart.

Every setting can also be given as an environment variable, or as a key in the YAML
file of --config. Flags override the environment, which overrides the file.
Repeatable flags are lists in the file and comma-separated in the environment
(--singleton is separated by newlines). It is an error to override a secret, token,
key or TLS file with an empty value.

To listen beyond loopback, give every node the same --secret-file (see miwnode
keygen), or set MIW_SECRET to the secret itself. Anyone who has the secret can act
as any node.

--singleton runs a command on exactly one of the nodes that declare the same key.
The command line is split into words as in a POSIX shell, but no shell is run. The
command gets MIW_KEY, MIW_TOKEN and MIW_ADDR in its environment. It receives SIGTERM
when it must stop, and it is killed with all its descendants before the lease can
pass to another node. A command that exits with code 0 runs again after about 2s
under the same lease. A command that fails releases the lease and is retried with
increasing backoff. With --stall-timeout, a command that does not touch the file in
MIW_HEARTBEAT_FILE for that long is stopped, and has failed.

--group reads a YAML or JSON file of workloads, each of which is such a command. Each
YAML document in the file is one group. The nodes in the group distribute the
workloads, so that each runs on one node:

    group: shards
    assigner: sticky       # or balanced, primary
    rebalance: graceful    # or immediate
    stall_timeout: 1m      # optional; overrides --stall-timeout
    workloads:
      - key: a
        weight: 2          # optional
        run: ["sh", "-c", "exec ./shard a"]

The sticky assigner balances the weights and moves as few workloads as possible. The
balanced assigner only counts workloads, and moves about half of them at each
membership change. The primary assigner gives all workloads to the member that
joined first. With graceful rebalancing, a run that has to move may finish its
current work, up to --drain-timeout; with immediate, it is asked to stop at once.

--crontab reads a user crontab. Each due time of an entry runs on one of the nodes
that have the entry. The command runs with sh -c in HOME, and also gets the due time
in MIW_DUE. Times are in UTC unless CRON_TZ is set. A comment gives an entry its name
for miwnode schedules, trigger, pause and resume:

    CRON_TZ=Europe/Berlin
    # name: report
    0 6 * * MON-FRI  /opt/bin/report --until "$MIW_DUE"

Every node runs workers (see miwnode worker) unless --workers=false is set. Anyone
with full access to the API can therefore run commands as the node's user. Tokens
from --api-read-token-file and --api-client-token-file cannot. On a machine with
other users, set a token file or --api off on every node. On Linux, either
setting also closes a loopback cluster port without TLS to other users, unless
--insecure is set; on other systems, use --secret-file. miwnode status warns about
access that is left open.`,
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
				r.hangups = cmdutil.NotifySignals(syscall.SIGHUP).C
			}
			s, fileErr := r.resolve()
			if printConfig {
				if fileErr != nil {
					return cmdutil.WithExitCode(cmdutil.ExitUsage, fileErr)
				}
				return s.Print(stdout)
			}
			cfg, err := build(s, cmd.ErrOrStderr())
			if checkConfig {
				err = errors.Join(err, cfg.checkHost())
			}
			cfg.unknown, err = settings.CheckVariables(environ, cfg.Node, r.configFile, errors.Join(fileErr, err))
			if err != nil {
				return cmdutil.WithExitCode(cmdutil.ExitUsage, err)
			}
			if checkConfig {
				for _, warning := range cfg.warnings() {
					if err := cmdutil.PrintLine(stdout, "note: %s", warning); err != nil {
						return err
					}
				}
				_, err := fmt.Fprintln(stdout, "the configuration is valid")
				return err
			}
			q := cmdutil.NotifySignals(os.Interrupt, syscall.SIGTERM) // from here on, these signals do not kill the process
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
	if err := svc.Listen(api.WithMetrics(r.metrics())); err != nil {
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
