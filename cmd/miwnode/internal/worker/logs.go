package worker

import (
	"context"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/lookup"
	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/base/printable"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

func workerLogsCommand(a *cli.App) *cobra.Command {
	var tail int
	cmd := a.NewReadCommand(cli.ReadCommand{
		Use: "logs WORKER", Short: "Show the recent output of a worker",
		Long: `Show the recent output of a worker, also after it has failed, stopped or moved.
Each line has its time, node and stream. The stream "run" shows where each run ended,
and its error. A node keeps the output in memory, and loses it when it restarts. This
command needs the role admin.`,
		Example: `  miwnode worker logs mailer --tail 20`,
		Args: func(cmd *cobra.Command, args []string) error {
			if tail < 1 {
				return cli.UsageError(cmd, "--tail is %d: it must be at least 1", tail)
			}
			return cli.ExactArgs(1, workerArg)(cmd, args)
		},
		Find: func(ctx context.Context, c *admin.Client, args []string) (string, url.Values, error) {
			w, err := lookup.Worker(ctx, a, c, args[0])
			return workerPath(w.WorkerID) + "/logs", url.Values{"limit": {fmt.Sprint(tail)}}, err
		},
		Show: cli.Decoded(func(logs wire.WorkerLogs) error {
			err := a.PrintLines(cli.Collect(logs.Lines, func(l worker.LogLine) string {
				return fmt.Sprintf("%s  %s  %-6s  %s", cli.Cell(l.At), l.NodeID, l.Stream, outputText(l))
			})...)
			for _, sentence := range logs.Missing {
				a.Note("%s", sentence)
			}
			if len(logs.Lines)+len(logs.Missing) == 0 {
				a.Note("the worker has no recent output")
			}
			return err
		}),
	})
	cmd.Flags().IntVar(&tail, "tail", 1000, "show at most this many of the last lines")
	cmd.ValidArgsFunction = lookup.CompleteWorkers(a)
	return cmd
}

func outputText(l worker.LogLine) string {
	return printable.Escape(strings.ReplaceAll(l.Text, "\t", "    "))
}

// recentOutput returns the last lines that a worker wrote since a time on its node's clock, escaped
// and without a final newline. It returns "" after any error.
func recentOutput(ctx context.Context, a *cli.App, c *admin.Client, workerID string, since time.Time, lines int) string {
	var logs wire.WorkerLogs
	req := admin.Request{Method: "GET", Path: workerPath(workerID) + "/logs"}
	if _, err := a.Call(ctx, c, req, &logs); err != nil {
		return ""
	}
	recent := slices.DeleteFunc(logs.Lines, func(l worker.LogLine) bool { return l.At.Before(since) || l.Stream == "run" })
	if cut := len(recent) - lines; cut > 0 && lines > 0 {
		// The last error can arrive before earlier stdout that was still in its pipe.
		for i, l := range slices.Backward(recent) {
			if l.Stream == "stderr" {
				recent[max(i, cut)] = l
				break
			}
		}
		recent = recent[cut:]
	}
	return strings.Join(cli.Collect(recent, outputText), "\n")
}
