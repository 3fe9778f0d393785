package server

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/cmd/miwnode/internal/cmdutil"
	"github.com/miwnode/miwnode/guard"
	"github.com/miwnode/miwnode/internal/asynclog"
	"github.com/miwnode/miwnode/node"
)

// Command returns the start command, which reads its environment with lookupEnv.
func Command(lookupEnv func(string) (string, bool)) *cobra.Command {
	var file stringFlag
	var printConfig, checkConfig bool
	cmd := &cobra.Command{
		Use: "start", Short: "Run a node until SIGINT or SIGTERM, then leave gracefully", Args: cmdutil.NoArgs,
		Long: `Run a node until SIGINT or SIGTERM, then leave gracefully: drain, release, hand
leadership over. A second signal, half a second later or more, ends the process at
once.

Every flag is also an environment variable (in brackets) and a key of the YAML
file that --config names; flag beats environment beats file. Repeatable flags are
lists in the file, and separated by commas in the environment (--singleton by
newlines). An empty value over a secret, token, key or TLS file is an error.

Beyond loopback, give every node the same --secret-file (miwnode keygen makes one),
or the secret itself in MIW_SECRET. Whoever has it can act as any node.

--singleton runs a command on exactly one node of all that name the same key. It
is run without a shell, with MIW_KEY, MIW_TOKEN and MIW_ADDR in its environment;
words are split as a POSIX shell would. It gets TERM when it must stop and KILL
before the lease can pass on, with everything it started. A command that ends with
code 0 is run again after about 2 s under the same lease; one that fails gives the
lease up, and is tried again with a growing pause.

--group names a YAML file of workloads that are such commands. All nodes that name
the group share them out, each workload to one node:

    group: shards
    assigner: sticky       # or balanced, primary
    rebalance: graceful    # or immediate
    workloads:
      - key: a
        weight: 2          # optional
        run: ["sh", "-c", "exec ./shard a"]

sticky evens the weights out and moves as little as it can; balanced counts only the
workloads and moves about half at each change of members; primary gives everything
to the member that joined first. graceful lets a run that is to move finish what it
has begun, up to --drain-timeout; immediate tells it to stop at once.

Workers (miwnode worker) run on every node, save with --workers=false. By them
whoever can call the API runs commands as the user of the node: on a machine with
other users give an --api-token-file, or --api off, to every node. On Linux either one
also closes a loopback cluster port without TLS to other users, unless --insecure is
set; elsewhere use --secret-file. miwnode status warns of what is left open.`,
		Example: `  miwnode start
  miwnode start --singleton mailer='./mailer --queue main'
  miwnode start --group shards.yaml

  # three nodes on one machine
  miwnode start --data-dir n1 --bind 127.0.0.1:7401 --api off --bootstrap-expect 3 --join 127.0.0.1:7402
  miwnode start --data-dir n2 --bind 127.0.0.1:7402 --api off --bootstrap-expect 3 --join 127.0.0.1:7401
  miwnode start --data-dir n3 --bind 127.0.0.1:7403 --api off --bootstrap-expect 3 --join 127.0.0.1:7401

  miwnode start --config miw.yaml --check-config`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			stdout := cmd.OutOrStdout()
			s, fileErr := resolve(cmd, file.given, lookupEnv)
			if printConfig {
				if fileErr != nil {
					return cmdutil.WithExitCode(cmdutil.ExitUsage, fileErr)
				}
				return s.print(stdout)
			}
			cfg, err := s.build(cmd.ErrOrStderr())
			if checkConfig {
				err = errors.Join(err, cfg.checkHost())
			}
			if err := errors.Join(fileErr, err); err != nil {
				return cmdutil.WithExitCode(cmdutil.ExitUsage, err)
			}
			if checkConfig {
				for _, warning := range cfg.warnings() {
					if _, err := fmt.Fprintln(stdout, "note:", warning); err != nil {
						return err
					}
				}
				_, err := fmt.Fprintln(stdout, "the configuration is good")
				return err
			}
			return runNode(cmd.Context(), cfg)
		},
	}
	addSettingFlags(cmd)
	cmd.Flags().Var(&file, "config", "YAML file with settings [$MIW_CONFIG]")
	cmd.Flags().BoolVar(&printConfig, "print-config", false, "print the settings and where each comes from, and end")
	cmd.Flags().BoolVar(&checkConfig, "check-config", false, "report every fault of the settings, and end")
	return cmd
}

// runNode runs a node, its API, singletons, groups and workers until a signal ends
// it or the node can't go on. It returns at the end of the process.
func runNode(ctx context.Context, cfg startConfig) error {
	q := cmdutil.NotifySignals(os.Interrupt, syscall.SIGTERM) // from here on no signal ends the process by default
	defer q.Stop()
	asynclog.CatchSIGPIPE()
	defer asynclog.Flush(cfg.log)
	if err := guard.Available(); err != nil && len(cfg.singletons)+len(cfg.groups) > 0 {
		return fmt.Errorf("--singleton and --group: %w: %w", node.ErrNoGuard, err)
	}
	n, err := node.New(cfg.node)
	if err != nil {
		return err
	}
	log := cfg.log.With("node", n.ID())
	groups, err := newGroupService(n, cfg)
	if err != nil {
		return err
	}
	workers, err := newWorkerService(n, cfg)
	if err != nil {
		return err
	}
	defer workers.close()
	server, err := api.NewServer(n, cfg.server, append(workers.apiOptions(), api.WithMaxConnections(cfg.apiConns))...)
	if err != nil {
		return err
	}
	servers := []*api.Server{server}
	if cfg.healthAddr != "" {
		health, err := api.NewHealthServer(n, cfg.healthAddr, append(workers.apiOptions(), api.WithLogger(cfg.log))...)
		if err != nil {
			return errors.Join(fmt.Errorf("--health-addr: %w", err), server.Close())
		}
		servers = append(servers, health)
	}

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	leaving := make(chan struct{})
	go awaitSignals(ctx, q, cancel, log, leaving)

	apiCtx, stopAPI := context.WithCancel(context.WithoutCancel(ctx))
	defer stopAPI()
	var wg, served sync.WaitGroup
	for _, s := range servers {
		served.Go(func() {
			if err := s.Run(apiCtx); err != nil {
				log.Error("API ended", "error", err)
				cancel(err)
			}
		})
	}
	for _, s := range cfg.singletons {
		r := newSingleton(n, s, cfg)
		wg.Go(func() {
			if err := r.Run(ctx); err != nil {
				log.Error("singleton ended", "key", s.key, "error", err)
			}
		})
	}
	wg.Go(func() { groups.run(ctx) })
	wg.Go(func() { workers.run(ctx) })
	err = n.Run(ctx)
	cancel(err)
	wg.Wait()
	close(leaving)
	stopAPI()
	served.Wait()
	if _, signalled := errors.AsType[*cmdutil.SignalError](context.Cause(ctx)); err == nil && !signalled && context.Cause(ctx) != nil {
		err = context.Cause(ctx)
	}
	if errors.Is(err, context.Canceled) {
		return nil
	}
	return err
}

// awaitSignals begins the graceful leave with the first signal and ends the
// process with the second: the guard then stops its commands.
func awaitSignals(ctx context.Context, q *cmdutil.SignalQueue, cancel context.CancelCauseFunc, log *slog.Logger, left <-chan struct{}) {
	var first time.Time
	select {
	case s := <-q.C:
		first = time.Now()
		log.Info("leaving: work is drained and handed over; a second signal ends the process at once", "signal", s.String())
		cancel(&cmdutil.SignalError{Signal: s.(syscall.Signal)})
	case <-left:
		return
	case <-ctx.Done():
	}
	for {
		select {
		case s := <-q.C:
			if time.Since(first) < RepeatSignalWindow {
				continue
			}
			log.Warn("ended by a second signal")
			asynclog.Wait(log, cmdutil.StderrTimeout)
			os.Exit(cmdutil.ExitSignal + int(s.(syscall.Signal)))
		case <-left:
			return
		}
	}
}

// RepeatSignalWindow is how soon a repeat of a signal is the same one: timeout(1) and
// others signal a process and then its group.
const RepeatSignalWindow = time.Second
