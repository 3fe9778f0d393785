package operate

import (
	"cmp"
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/describe"
	"github.com/miwnode/miwnode/cmd/miwnode/internal/lookup"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/shared/target"
	"github.com/miwnode/miwnode/internal/wire"
)

// steerCommand describes one of move, pin, unpin, pause and resume.
type steerCommand struct {
	verb, short, long, example string
	target                     bool // needs --to
	expires                    bool // accepts --expires-in
	singletons                 bool // accepts a singleton
	done                       func(r lookup.WorkloadRef, to wire.Instance) string
}

func MoveCommand(a *cli.App) *cobra.Command {
	return newSteerCommand(a, steerCommand{
		verb: "move", short: "Move a workload or singleton to another instance", target: true, singletons: true,
		long: `Move a workload to another instance. The current run is asked to stop, and the new
run starts when it has stopped. The planner may move the workload again later; use
miwnode pin to keep it in place.

The run of a singleton has the drain timeout to finish. The target must be waiting for
the key, and keeps it until the next restart, drain or failure. A Once or a lock cannot
be moved.`,
		example: `  miwnode move shards/a --to node-2
  miwnode move a --to node-2 --reason "disk is slow"    # if only one group has a workload a
  miwnode move mailer --to node-2`,
		done: func(r lookup.WorkloadRef, to wire.Instance) string {
			return fmt.Sprintf("%s: moving to %s (see miwnode why %s for progress)", r, describe.Instance(to), lookup.WorkloadRef{Group: r.Group, Key: r.Key})
		},
	})
}

func PinCommand(a *cli.App) *cobra.Command {
	return newSteerCommand(a, steerCommand{
		verb: "pin", short: "Pin a workload to an instance", target: true, expires: true,
		long: `Pin a workload to an instance. The workload runs there whenever the instance is
present and accepts work, and rebalancing does not move it.

While the instance is absent, draining or cordoned, the workload runs elsewhere. It
returns with the instance, or with the next instance of the same node.`,
		example: `  miwnode pin shards/a --to node-2 --reason "warm cache"
  miwnode pin shards/a --to node-2 --expires-in 2h`,
		done: func(r lookup.WorkloadRef, to wire.Instance) string {
			return fmt.Sprintf("%s: pinned to %s", r, describe.Instance(to))
		},
	})
}

func UnpinCommand(a *cli.App) *cobra.Command {
	return newSteerCommand(a, steerCommand{
		verb: "unpin", short: "Remove the pin from a workload",
		example: "  miwnode unpin shards/a",
		done:    func(r lookup.WorkloadRef, _ wire.Instance) string { return r.String() + ": not pinned" },
	})
}

func PauseCommand(a *cli.App) *cobra.Command {
	return newSteerCommand(a, steerCommand{
		verb: "pause", short: "Stop a workload, schedule or singleton until it is resumed", singletons: true, expires: true,
		long: `Stop a workload, and do not assign it to any member of its group until it is
resumed. For a schedule, the times that fall due meanwhile are skipped, and a run in
progress has the drain timeout to finish.

The pause of a workload applies to its group: exec and other API clients can still
acquire the lease GROUP/WORKLOAD directly.

The pause of a singleton applies to its key. The run has the drain timeout to finish,
and replicas and clients then wait for the key. A Once or a lock cannot be paused.`,
		example: `  miwnode pause shards/a --reason "database migration"
  miwnode pause shards/a --expires-in 30m
  miwnode pause schedules/report
  miwnode pause mailer --reason "it sends twice"`,
		done: func(r lookup.WorkloadRef, _ wire.Instance) string {
			if r.Group == fsm.SchedulesGroup {
				return r.String() + ": paused; due times are skipped until it is resumed"
			}
			return r.String() + ": paused; any current run is stopping"
		},
	})
}

func ResumeCommand(a *cli.App) *cobra.Command {
	return newSteerCommand(a, steerCommand{
		verb: "resume", short: "Resume a paused workload, schedule or singleton", singletons: true,
		long:    "Resume a paused workload, schedule or singleton. For a workload or schedule, this also\nclears its failures.",
		example: "  miwnode resume shards/a\n  miwnode resume schedules/report\n  miwnode resume mailer",
		done: func(r lookup.WorkloadRef, _ wire.Instance) string {
			if r.Idle != "" {
				return fmt.Sprintf("%s: not paused; the worker is %s", r, r.Idle)
			}
			return r.String() + ": resumed"
		},
	})
}

func newSteerCommand(a *cli.App, s steerCommand) *cobra.Command {
	var flags markFlags
	var to string
	var singleton bool
	cmd := &cobra.Command{
		Use: s.verb + " WORKLOAD", Short: s.short, Long: s.long, Example: s.example, Args: cli.ExactArgs(1, lookup.WorkloadArg),
		RunE: func(cmd *cobra.Command, args []string) error {
			if s.target && to == "" {
				return cli.UsageError(cmd, "--to is missing: specify an instance or its node")
			}
			if err := flags.check(cmd); err != nil {
				return err
			}
			c, err := a.Client(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			req := wire.SteerRequest{By: cmp.Or(flags.by, a.Author()), Reason: flags.reason, ExpiresIn: wire.Duration(flags.expiresIn)}
			r, instance, err := steer(cmd.Context(), a, c, s, args[0], to, singleton, req)
			if err != nil {
				return err
			}
			return a.PrintLine("%s", s.done(r, instance))
		},
		ValidArgsFunction: lookup.CompleteWorkloads(a),
	}
	flags.declare(cmd, s.expires)
	if s.singletons {
		lookup.AcceptSingleton(cmd, &singleton)
	}
	if s.target {
		cmd.Flags().StringVar(&to, "to", "", "target instance: an instance ID, a prefix of one, or a node ID")
		cli.CompleteFlag(cmd, "to", lookup.CompleteInstances(a))
	}
	return cmd
}

// steer resolves the workload and the target instance, and sends the request.
func steer(ctx context.Context, a *cli.App, c *admin.Client, s steerCommand, name, to string, singleton bool, req wire.SteerRequest) (r lookup.WorkloadRef, instance wire.Instance, err error) {
	verb := s.verb
	if s.singletons {
		r, err = lookup.WorkloadOrSingleton(ctx, a, c, name, singleton)
	} else {
		r, err = lookup.Workload(ctx, a, c, name)
	}
	if err != nil {
		return r, instance, err
	}
	if r.Idle != "" && verb != "resume" && verb != "unpin" { // a stopped worker keeps its pin and pause
		return r, instance, target.IdleWorker(name, r.Idle, verb)
	}
	if to != "" {
		if instance, err = lookup.Instance(ctx, a, c, to); err != nil {
			return r, instance, err
		}
	}
	req.Workload, req.To = r.Key, instance.InstanceID
	var body any = req
	if r.Group == "" && verb == "move" {
		body = wire.MoveRequest{Key: r.Key, To: req.To, Reason: req.Reason, By: req.By}
	} else if r.Group == "" {
		body = wire.PauseRequest{Key: r.Key, Reason: req.Reason, By: req.By, ExpiresIn: req.ExpiresIn}
	}
	_, err = a.Call(ctx, c, admin.Request{Method: "POST", Path: r.Path(verb), Body: body}, nil)
	return r, instance, err
}
