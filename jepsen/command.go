package jepsen

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/userpath"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// maxTortureNodes is the most nodes that fit on one machine and in the report.
const maxTortureNodes = 15

// Command returns the command "miwnode torture". Its reports name version as that of the harness.
func Command(version string) *cobra.Command {
	var t harness.Torture
	var check string
	var nemesis []string
	cmd := &cobra.Command{
		Use: "torture", Short: "Run fault-injection tests on a local cluster and report violations", Args: cli.NoArgs,
		Long: `Start a cluster of local processes, run clients, singletons, a group and workers on
it, and inject faults on a schedule derived from --seed. An external checker then
verifies the guarantees: at most one owner at any time, increasing tokens, no loss
of acknowledged writes, takeovers within their bounds, identical replicas, event
streams without gaps, and nothing left behind.

--nemesis selects from these faults (default: all):

` + faultTable() + `
--keys adds a group of that many keys, whose work runs inside the nodes. The pause
fault then also stops nodes at the moment when they receive its grants.

When run as root, each node gets its own network namespace and disk. Otherwise the
nodes communicate over loopback through a proxy that cuts, delays and drops traffic.
Faults that this machine does not support are reported and skipped. Only the report
remains afterwards: report.html, and the recorded observations in history.jsonl,
which --check verifies again.

The exit code is 0 if all guarantees held, and 1 otherwise. Ctrl-C stops the run early
and checks what was recorded; a second Ctrl-C exits immediately.`,
		Example: `  miwnode torture
  miwnode torture --nodes 5 --for 2m --nemesis partition,kill,pause
  miwnode torture --nemesis replace,scale --ephemeral
  miwnode torture --keys 2000 --for 10m
  miwnode torture --binary ./my-build/miwnode --seed 7
  miwnode torture --check miw-report-20260102-150405`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if check != "" {
				for _, name := range []string{"nodes", "keys", "for", "nemesis", "seed", "report", "binary", "network", "ttl", "ephemeral"} {
					if cmd.Flags().Changed(name) {
						return cli.UsageError(cmd, "--check cannot be combined with --%s: it checks an existing recording", name)
					}
				}
				return recheck(cmd.OutOrStdout(), check)
			}
			var err error
			if t.Plagues, err = harness.ChooseFaultSets(nemesis); err != nil {
				return cli.UsageError(cmd, "--nemesis: %v", err)
			}
			if err := checkTorture(cmd, &t); err != nil {
				return err
			}
			return torture(cmd.Context(), cmd.OutOrStdout(), &t, version)
		},
	}
	f := cmd.Flags()
	f.IntVar(&t.Nodes, "nodes", 3, "initial number of nodes")
	f.IntVar(&t.Keys, "keys", 0, "size of an additional group whose work runs inside the nodes (default: none)")
	f.DurationVar(&t.Length, "for", 2*time.Minute, "duration of fault injection, not counting startup, healing and checking")
	f.StringSliceVar(&nemesis, "nemesis", nil, "comma-separated faults to inject (default: all)")
	f.BoolVar(&t.Ephemeral, "ephemeral", false, "start the nodes with --ephemeral")
	f.Int64Var(&t.Seed, "seed", 0, "seed for the fault schedule and the clients, to repeat a run (default: random)")
	f.StringVar(&t.Report, "report", "", "directory for the report (default: miw-report-<time>)")
	f.StringVar(&t.Binary, "binary", "", "miwnode binary to test (default: this binary)")
	f.StringVar(&t.Network, "network", "", "network mode: namespaces or loopback (default: namespaces if they work here for the selected faults, otherwise loopback)")
	f.DurationVar(&t.TTL, "ttl", 4*time.Second, "session TTL of the nodes; their other timings are derived from it")
	f.StringVar(&check, "check", "", "check the recording in this report directory again, and rewrite the report")
	_ = cmd.RegisterFlagCompletionFunc("nemesis", func(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
		return harness.FaultSetNames(harness.FaultSets()), cobra.ShellCompDirectiveNoFileComp
	})
	cmd.AddCommand(tortureWorkerCommand())
	return cmd
}

func faultTable() string {
	var b strings.Builder
	for _, p := range harness.FaultSets() {
		fmt.Fprintf(&b, "  %-14s %s\n", p.Name, p.What)
	}
	return b.String()
}

// checkTorture validates the flags before anything is started.
func checkTorture(cmd *cobra.Command, t *harness.Torture) error {
	switch {
	case t.Nodes < 2 || t.Nodes > maxTortureNodes:
		return cli.UsageError(cmd, "--nodes is %d: it must be from 2 to %d", t.Nodes, maxTortureNodes)
	case t.Keys < 0 || t.Keys > fsm.MaxWorkloads:
		return cli.UsageError(cmd, "--keys is %d: it must be from 0 to %d", t.Keys, fsm.MaxWorkloads)
	case t.Length < 5*time.Second || t.Length > 24*time.Hour:
		return cli.UsageError(cmd, "--for is %v: it must be from 5s to 24h", t.Length)
	case t.TTL < 3*time.Second || t.TTL > time.Minute:
		return cli.UsageError(cmd, "--ttl is %v: it must be from 3s to 1m", t.TTL)
	case t.Network != "" && t.Network != harness.NetworkNamespaces && t.Network != harness.NetworkLoopback:
		return cli.UsageError(cmd, "--network is %q: it must be %s or %s", t.Network, harness.NetworkNamespaces, harness.NetworkLoopback)
	case t.Seed < 0:
		return cli.UsageError(cmd, "--seed is %d: it must not be negative", t.Seed)
	}
	if t.Binary != "" {
		if err := cli.CheckCommand([]string{t.Binary}); err != nil {
			return cli.UsageError(cmd, "--binary: %v", err)
		}
	}
	return nil
}

// torture runs t and prints its progress and verdicts.
func torture(ctx context.Context, out io.Writer, t *harness.Torture, version string) error {
	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find this binary: %w", err)
	}
	if t.Binary == "" {
		t.Binary = self
	}
	if t.Binary, err = exec.LookPath(t.Binary); err != nil {
		return err
	}
	if t.Binary, err = userpath.Abs(t.Binary); err != nil {
		return err
	}
	tested, err := exec.CommandContext(ctx, t.Binary, "version").Output()
	if err != nil {
		return fmt.Errorf("%s version: %w", t.Binary, err)
	}
	if t.Seed == 0 {
		t.Seed = 1 + rand.Int64N(1<<31)
	}
	if t.Report = userpath.Resolve(t.Report); t.Report == "" {
		t.Report = "miw-report-" + time.Now().Format("20060102-150405")
	}
	if entries, err := os.ReadDir(t.Report); err == nil && len(entries) > 0 {
		return cli.WithExitCode(cli.ExitUsage, fmt.Errorf("--report: %s is not empty; choose another directory", t.Report))
	}
	t.Worker = []string{self, "torture", "worker"}
	t.Setup = harness.Setup{Command: os.Args, Version: version, Binary: t.Binary, Tested: strings.TrimSpace(string(tested))}

	q := cli.NotifySignals(os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer q.Stop()
	tctx, stop := q.Interruptible(ctx)
	defer stop()
	abortCtx, abort := context.WithCancelCause(context.WithoutCancel(ctx))
	defer abort(nil)
	show := newTortureStatus(out, t)
	done := make(chan struct{})
	go func() { // a second signal aborts the run
		defer close(done)
		select {
		case <-tctx.Done():
		case <-abortCtx.Done():
			return
		}
		if ctx.Err() != nil || abortCtx.Err() != nil {
			return
		}
		show.line("Stopping early and checking what was recorded. Press Ctrl-C again to exit without a report.")
		select {
		case s := <-q.C:
			abort(&cli.SignalError{Signal: s.(syscall.Signal)})
		case <-abortCtx.Done():
		}
	}()
	show.begin()
	rep, err := t.Run(tctx, abortCtx)
	show.end()
	interrupted := context.Cause(tctx)
	abort(nil)
	<-done
	if err != nil {
		if errors.Is(err, cli.ErrInterrupted) {
			return cli.WithExitCode(cli.ExitSignal+signalOf(err), errors.New("aborted; no report was written"))
		}
		return err
	}
	verdictErr := printVerdicts(out, rep, t.Report)
	if verdictErr == nil && errors.Is(interrupted, cli.ErrInterrupted) {
		return cli.WithExitCode(cli.ExitSignal+signalOf(interrupted), nil)
	}
	return verdictErr
}

// signalOf returns the number of the signal that caused err, or that of SIGINT.
func signalOf(err error) int {
	if s, ok := errors.AsType[*cli.SignalError](err); ok {
		return int(s.Signal)
	}
	return int(syscall.SIGINT)
}

// recheck checks the recording in a report directory again.
func recheck(out io.Writer, dir string) error {
	rep, err := harness.Recheck(dir)
	if err != nil {
		return err
	}
	return printVerdicts(out, rep, dir)
}

// printVerdicts prints the results. It returns an error if a guarantee was violated.
func printVerdicts(out io.Writer, rep *harness.Report, dir string) error {
	writeVerdicts(out, rep)
	fmt.Fprintf(out, "\nreport  %s\nreplay  %s\n", filepath.Join(dir, "report.html"), rep.Replay)
	if rep.OK() {
		return nil
	}
	var broken []string
	for _, check := range harness.FailedChecks(rep.Verdicts) {
		broken = append(broken, fmt.Sprintf("%s (%s)", harness.PromiseOf(check).Name, check))
	}
	return cli.WithExitCode(cli.ExitFailed, fmt.Errorf("guarantees violated: %s; see %s", strings.Join(broken, ", "), filepath.Join(dir, "report.html")))
}

func writeVerdicts(w io.Writer, rep *harness.Report) {
	fmt.Fprintf(w, "\n%s\n\n", rep.Summary())
	for _, v := range rep.Verdicts {
		state := v.Outcome()
		if !v.OK {
			state = "BROKEN"
		}
		fmt.Fprintf(w, "  %-7s %-26s %d checked\n", state, harness.PromiseOf(v.Check).Name, v.Checked)
		for _, f := range v.Faults {
			fmt.Fprintf(w, "            %s\n", f)
		}
	}
}

// tortureWorkerCommand returns the hidden command that torture runs under leases. It
// reports its start, its liveness and its exit to the observer.
func tortureWorkerCommand() *cobra.Command {
	return &cobra.Command{
		Use: "worker SOCKET NODE STOP", Hidden: true, Args: cobra.ExactArgs(3),
		Short:   "Report a run to an observer until SIGTERM (used internally by torture)",
		Example: "  miwnode torture worker /tmp/observer.sock n1 100ms",
		RunE: func(_ *cobra.Command, args []string) error {
			if code := harness.Worker(args); code != 0 {
				return cli.WithExitCode(code, nil)
			}
			return nil
		},
	}
}
