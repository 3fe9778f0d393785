package server

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/internal/app/command"
	"github.com/miwnode/miwnode/internal/app/service"
	"github.com/miwnode/miwnode/internal/base/asynclog"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/guard"
	"github.com/miwnode/miwnode/internal/shared/work"
	"github.com/miwnode/miwnode/node"
)

// addSingleton declares a singleton whose work is a command that the guard runs.
func addSingleton(svc *service.Service, s singleton, cfg startConfig) error {
	c := newCommand(svc.Node, s, cfg)
	c.stallTimeout = cfg.stallTimeout
	run := func(ctx context.Context, l *coord.Lease) error { return c.run(ctx, l, nil, nil) }
	return svc.Singleton(s.key, run, func(c *coord.RunnerConfig) {
		c.Logger, c.Rebalance = runnerLogger(c.Logger), coord.RebalanceGraceful
	})
}

// runnerLogger returns the logger for the runner of a command. The command logs its own start and
// exit, with its process ID, so the runner's lines would repeat those.
func runnerLogger(l *slog.Logger) *slog.Logger {
	return asynclog.Demote(l, "lease acquired", "lease released")
}

func newCommand(n *node.Node, s singleton, cfg startConfig) *declaredCommand {
	return &declaredCommand{singleton: s, node: n, addr: cfg.socket, timing: cfg.Node.Timing.WithDefaults(), log: cfg.Logger.With("node", n.ID(), "key", s.key)}
}

// declaredCommand is the work of a singleton, a group workload or a crontab entry.
type declaredCommand struct {
	singleton
	node   *node.Node
	addr   string
	timing node.Timing
	log    *slog.Logger

	stallTimeout time.Duration // 0 means none
	lastToken    atomic.Uint64 // of the latest run
}

// run runs the command of a singleton or a workload until it exits, has to stop, or is drained by
// reload. It returns nil if the command was asked to stop. The error is stored in the cluster, so like
// the log it omits the arguments, which may be secret. reload and load may be nil.
func (c *declaredCommand) run(ctx context.Context, l *coord.Lease, reload <-chan struct{}, load *cpuLoad) error {
	r := coord.Call(ctx, l, work.Call{StallTimeout: c.stallTimeout, Reload: reload}, func(ctx context.Context, l *coord.Lease) error {
		return c.execute(ctx, l, guard.Spec{Linger: c.timing.StopBudget}, l.Draining(), load)
	})
	exit, ran := errors.AsType[*command.ExitError](r.Err)
	askedToStop := r.Stop == work.ByDrain || r.Stop == work.ByCancel
	switch {
	case r.Err == nil, r.Outcome == work.Stalled: // the runner reports a stall
		return nil
	case !ran:
		return fmt.Errorf("start %s: %w", c.argv[0], r.Err)
	case !askedToStop:
		return fmt.Errorf("%s: %w", c.argv[0], exit)
	case !r.Clean:
		c.log.Warn("command failed while stopping", "token", l.Token(), "how", exit.String())
	}
	return nil
}

// execute runs the command with the directory, input, additional variables and Linger of spec,
// and logs its output. drain and load may be nil.
func (c *declaredCommand) execute(ctx context.Context, l *coord.Lease, spec guard.Spec, drain <-chan struct{}, load *cpuLoad) error {
	spec.Argv, spec.Key, spec.Token = c.argv, c.key, l.Token()
	spec.Env = slices.Concat(os.Environ(), spec.Env, []string{"MIW_KEY=" + c.key, fmt.Sprintf("MIW_TOKEN=%d", l.Token()), "MIW_ADDR=" + c.addr})
	level := slog.LevelInfo
	started := func(p *guard.Process) {
		if c.lastToken.Swap(l.Token()) == l.Token() {
			level = slog.LevelDebug // further runs under one lease are routine
		}
		c.log.Log(ctx, level, "command started", "pid", p.PID(), "token", l.Token(), "command", c.argv[0])
		if load != nil {
			go load.measure(p, c.log) // a slow read of /proc must not delay a stop or a release
		}
	}
	exited := func(p *guard.Process, s guard.Status) {
		if syncutil.IsClosed(drain) || s.Reason != guard.ReasonExited || s.ExitCode() != 0 {
			level = slog.LevelInfo
		}
		c.log.Log(ctx, level, "command exited", "pid", p.PID(), "how", s.String())
	}
	return command.Command{
		Spec: spec, Stdout: worker.NewOutput(c.log, "stdout"), Stderr: worker.NewOutput(c.log, "stderr"),
		Drain: drain, StopBudget: c.timing.StopBudget, KillTimeout: c.timing.KillTimeout,
		StallTimeout: c.stallTimeout, HeartbeatDir: filepath.Dir(c.addr),
		Started: started, Exited: exited,
	}.Run(ctx, c.node, l)
}
