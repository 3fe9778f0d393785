package main

import (
	"context"
	"fmt"
	"net"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/internal/app/service"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/platform/localcluster"
	"github.com/miwnode/miwnode/internal/platform/runreport"
	"github.com/miwnode/miwnode/jepsen"
)

// tortureCommand returns "miwnode torture", with the hidden commands through which it starts nodes.
func tortureCommand(p process) *cobra.Command {
	cmd := jepsen.Command(versionLine())
	cmd.AddCommand(tortureBusyCommand(p), tortureKeysCommand(p))
	return cmd
}

// tortureBusyCommand returns the hidden command through which torture starts a node that it can
// keep busy. It is a separate command so that no setting or signal can do that to a real node.
func tortureBusyCommand(p process) *cobra.Command {
	return &cobra.Command{
		Use: "busy DIR COMMAND...", Hidden: true, Args: cobra.MinimumNArgs(2), DisableFlagParsing: true,
		Short:   "Run a miwnode command beside busy goroutines (used internally by torture)",
		Example: "  miwnode torture busy /tmp/run start",
		RunE: func(cmd *cobra.Command, args []string) error {
			go localcluster.ServeBusy(args[0])
			if code := run(cmd.Context(), args[1:], p); code != 0 {
				return cli.WithExitCode(code, nil)
			}
			return nil
		},
	}
}

// tortureKeysCommand returns the hidden command through which torture starts a node with the group
// of --keys. Its work runs in goroutines, because one machine cannot start thousands of commands
// within the takeover bounds.
func tortureKeysCommand(p process) *cobra.Command {
	return &cobra.Command{
		Use: "keys SOCKET PROCESS GROUP COUNT COMMAND...", Hidden: true, Args: cobra.MinimumNArgs(5), DisableFlagParsing: true,
		Short:   "Run a node with a group that reports to an observer (used internally by torture)",
		Example: "  miwnode torture keys /tmp/observer.sock n1/1 bulk 2000 start",
		RunE: func(cmd *cobra.Command, args []string) error {
			count, err := strconv.Atoi(args[3])
			if err != nil {
				return cli.UsageError(cmd, "COUNT is %q: it must be an integer", args[3])
			}
			conn, err := net.Dial("unix", args[0])
			if err != nil {
				return err
			}
			defer conn.Close()
			fmt.Fprintln(conn, "process", args[1])
			reporter := runreport.New(conn)
			go func() {
				for range time.Tick(20 * time.Millisecond) {
					reporter.Tick()
				}
			}()
			p.addWork = func(svc *service.Service) error { return joinReportedGroup(svc, args[2], count, reporter) }
			if code := run(cmd.Context(), args[4:], p); code != 0 {
				return cli.WithExitCode(code, nil)
			}
			return nil
		},
	}
}

func joinReportedGroup(svc *service.Service, name string, count int, reporter *runreport.Reporter) error {
	group := coord.Group{Name: name, Rebalance: coord.RebalanceGraceful}
	for i := range count {
		group.Workloads = append(group.Workloads, coord.Workload{Key: strconv.Itoa(i)})
	}
	work := func(ctx context.Context, _ coord.Workload, l *coord.Lease) error {
		reporter.Run(l, func() {
			select {
			case <-ctx.Done():
			case <-l.Draining():
			}
			// Stopping takes time, so that an early release shows as an overlap. This is
			// within the stop budget and the margin of the shortest --ttl.
			<-time.After(200 * time.Millisecond)
		})
		return nil
	}
	c, err := coord.NewCoordinator(svc.Cluster, group, work, func(c *coord.CoordinatorConfig) { *c = svc.CoordinatorConfig() })
	if err != nil {
		return err
	}
	svc.Join(name, c)
	return nil
}
