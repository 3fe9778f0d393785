// Package bench implements "miwnode bench", which measures latency, throughput and
// failover times on local three-node clusters.
//
// Each measurement, called a cell, starts its own cluster: in this process (cluster.go),
// or as child processes if the cell kills a node or measures idle nodes (processes.go).
package bench

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/load"
)

// cell is one measurement. Each run of it starts a new cluster.
type cell struct {
	name, variant string
	description   string
	slow          bool // takes minutes, so it runs only if selected
	run           measurement
}

// measurement makes one run of a cell.
type measurement func(ctx context.Context, b *bench) (load.Row, error)

// placement returns the index of the node for a caller, given the index of the leader.
type placement func(leader, caller int) int

func onLeader(leader, _ int) int   { return leader }
func onFollower(leader, _ int) int { return (leader + 1) % 3 }
func spread(_, caller int) int     { return caller % 3 }

// What becomes of a killed node.
const staysDown, restarts = false, true

// What becomes of the guard of a killed node.
const guardSurvives, guardDies = false, true

var allCells = []cell{
	{"start", "", "time from starting three new nodes to the first lease", false, inProcess(benchStart)},
	{"pairs", "leader", "acquire and release, 1 caller on the leader", false, inProcess(benchPairs(1, onLeader))},
	{"pairs", "follower", "acquire and release, 1 caller on a follower", false, inProcess(benchPairs(1, onFollower))},
	{"pairs", "spread", "acquire and release, 128 callers across three nodes", false, inProcess(benchPairs(128, spread))},
	{"renewals", "", "keep-alives confirmed by the leader, 128 sessions in flight", false, inProcess(benchRenewals)},
	{"handover", "", "time from a release on one node until the waiter's node sees its grant", false, inProcess(benchHandover)},
	{"reads", "local", "in-process read of a key's owner", false, inProcess(benchReadsLocal)},
	{"reads", "linearizable", "linearizable read on a follower", false, inProcess(benchReadsLinearizable)},
	{"drain", "", "time to drain a node with 100 singletons until all run elsewhere", false, inProcess(benchDrain)},
	{"group-drain", "", "gap per workload when one of three nodes that share 300 is drained", false, inProcess(benchGroupDrain(nil))},
	{"group-prepare", "", "like group-drain, but the next owner takes 2s to prepare", false, inProcess(benchGroupDrain(prepareSlowly))},
	{"group-start", "", "time from starting three new nodes until 10,000 workloads run", false, inProcess(benchGroupStart)},
	{"worker-create", "", "latency of creating a worker on an idle cluster whose loads never finish", false, inProcess(benchWorkerCreate)},
	{"worker-start", "", "time for 16 callers to create 1,000 workers until all run", false, inProcess(benchWorkerStart)},
	{"worker-restore", "", "time from quorum until 1,000 workers are restored, after a full restart", false, inProcess(benchWorkerRestore)},
	{"worker-load", "killed", "time from kill -9 of a loading node and its guard until the worker is loaded", false, benchWorkerLoad(staysDown)},
	{"worker-load", "restart", "like worker-load/killed, but the node restarts immediately", false, benchWorkerLoad(restarts)},
	{"failover", "default", "time from kill -9 of the Raft leader until an acquire succeeds", false, benchFailover()},
	{"failover", "200ms", "like failover/default, with --raft-timeout 200ms", false, benchFailover("--raft-timeout", "200ms")},
	{"crash", "guard", "time from kill -9 of a holder until the waiter on another node runs", false, benchCrash(onFollower, guardSurvives, staysDown)},
	{"crash", "leader", "like crash/guard, but the killed node is the Raft leader", false, benchCrash(onLeader, guardSurvives, staysDown)},
	{"crash", "container", "like crash/guard, but the guard dies too, as in a lost container or host", false, benchCrash(onFollower, guardDies, staysDown)},
	{"crash", "restart", "time from restart until the work runs, after kill -9 of node and guard", false, benchCrash(onFollower, guardDies, restarts)},
	{"idle", "", "CPU of three idle nodes over --window, and memory of one", true, benchIdle},
	{"hold", "", "additional CPU for holding 10,000 leases, over --window", true, inProcess(benchHold)},
}

// bench holds the settings that all cells use.
type bench struct {
	duration time.Duration // of one measured run
	window   time.Duration // of a CPU measurement
	dir      string        // parent of the data directories
	self     string        // path of this binary
	progress io.Writer
}

// Command returns the bench command.
func Command() *cobra.Command {
	var (
		cells  []string
		runs   int
		output string
		b      bench
	)
	cmd := &cobra.Command{
		Use:   "bench",
		Short: "Benchmark this build on this machine",
		Long: `Benchmark this build on three nodes on loopback, with fsync enabled and a new
cluster for every run. Each figure is the median of the runs; p99 is the median of
their 99th percentiles.

A cell is one measurement. The cells idle and hold take minutes, and run only if
--cells selects them.

` + cellTable(),
		Example: `  miwnode bench
  miwnode bench --cells pairs/spread,handover --runs 5
  miwnode bench --cells idle,hold --window 60s -o json`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if runs < 1 || b.duration <= 0 || b.window <= 0 {
				return cli.UsageError(cmd, "--runs, --duration and --window must be positive")
			}
			if output != "" && output != "json" {
				return cli.UsageError(cmd, "-o is %q: it must be json, or omitted for a table", output)
			}
			chosen, err := chooseCells(cells)
			if err != nil {
				return cli.UsageError(cmd, "%v", err)
			}
			if b.self, err = os.Executable(); err != nil {
				return err
			}
			b.progress = cmd.ErrOrStderr()
			return b.measure(cmd.Context(), chosen, runs, output, cmd.OutOrStdout())
		},
	}
	f := cmd.Flags()
	f.StringSliceVar(&cells, "cells", nil, "cells to measure, as NAME or NAME/VARIANT (default: all except idle and hold)")
	f.IntVar(&runs, "runs", 5, "number of runs per cell")
	f.DurationVar(&b.duration, "duration", 3*time.Second, "duration of a run, for cells that count calls")
	f.DurationVar(&b.window, "window", 60*time.Second, "duration of a CPU measurement")
	f.StringVar(&b.dir, "dir", "", "directory for cluster data (default: a temporary directory)")
	f.StringVarP(&output, "output", "o", "", "output format: json prints one line per cell")
	cmd.AddCommand(benchWorkerCommand())
	return cmd
}

func chooseCells(names []string) ([]cell, error) {
	if len(names) == 0 {
		return slices.DeleteFunc(slices.Clone(allCells), func(c cell) bool { return c.slow }), nil
	}
	var chosen []cell
	for _, name := range names {
		found := false
		for _, c := range allCells {
			if name == c.name || name == c.id() {
				chosen, found = append(chosen, c), true
			}
		}
		if !found {
			return nil, fmt.Errorf("--cells %q: no such cell; valid cells are %s", name, cellNames())
		}
	}
	return chosen, nil
}

func (c cell) id() string { return strings.TrimSuffix(c.name+"/"+c.variant, "/") }

// cellTable lists the cells for the help text.
func cellTable() string {
	var rows []string
	for _, c := range allCells {
		rows = append(rows, fmt.Sprintf("  %-20s %s", c.id(), c.description))
	}
	return strings.Join(rows, "\n")
}

func cellNames() string {
	var names []string
	for _, c := range allCells {
		names = append(names, c.id())
	}
	return strings.Join(names, ", ")
}

func (b *bench) measure(ctx context.Context, cells []cell, runs int, output string, out io.Writer) error {
	if b.dir == "" {
		dir, err := os.MkdirTemp("", "miwnode-bench-")
		if err != nil {
			return err
		}
		b.dir = dir
		defer os.RemoveAll(dir)
	}
	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	if output == "" {
		fmt.Fprintln(table, "CELL\tPER S\tP50\tP99\tCPU\tRSS\tENTRIES\tRUNS\tDESCRIPTION")
	}
	for _, c := range cells {
		var rows []load.Row
		for run := range runs {
			fmt.Fprintf(b.progress, "\r%-60s\r%s: run %d of %d", "", c.id(), run+1, runs)
			row, err := c.run(ctx, b)
			if err != nil {
				fmt.Fprintln(b.progress)
				return fmt.Errorf("bench %s: %w", c.id(), err)
			}
			rows = append(rows, row)
		}
		fmt.Fprintf(b.progress, "\r%-60s\r", "")
		m := load.Median(rows)
		m.Cell, m.Variant, m.Product = c.name, c.variant, "miwnode"
		if output == "json" {
			if err := json.NewEncoder(out).Encode(m); err != nil {
				return err
			}
			continue
		}
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\t%s\t%s\t%d\t%s\n", c.id(), formatFigure(m.PerS, "%.0f"), formatFigure(m.P50, "%.3f ms"), formatFigure(m.P99, "%.3f ms"),
			formatFigure(m.CPU, "%.2f %%"), formatFigure(m.RSS, "%.1f MB"), formatFigure(m.Entries, "%.0f"), m.Runs, c.description)
		if m.Overlap > 0 {
			return errors.Join(table.Flush(), fmt.Errorf("bench %s: %d overlaps: a key had two owners at once", c.id(), m.Overlap))
		}
	}
	return table.Flush()
}

func formatFigure(v float64, format string) string {
	if v == 0 {
		return "-"
	}
	return fmt.Sprintf(format, v)
}
