package server

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/internal/app/service"
	"github.com/miwnode/miwnode/internal/base/asynclog"
	"github.com/miwnode/miwnode/internal/base/stall"
	"github.com/miwnode/miwnode/internal/base/usercode"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/guard"
	"github.com/miwnode/miwnode/internal/hook/runwatch"
	"github.com/miwnode/miwnode/node"
)

// addSingleton declares a singleton whose work is a command that the guard runs.
func addSingleton(svc *service.Service, s singleton, cfg startConfig) error {
	c := newCommand(svc.Node, s, cfg)
	c.stallTimeout = cfg.stallTimeout
	work := func(ctx context.Context, l *coord.Lease) error { return c.run(ctx, l, nil) }
	return svc.Singleton(s.key, work, func(c *coord.RunnerConfig) {
		c.Logger, c.Rebalance = runnerLogger(c.Logger), coord.RebalanceGraceful
	})
}

// runnerLogger returns the logger for the runner of a command. The command logs its own start and
// exit, with its process ID, so the runner's lines would repeat those.
func runnerLogger(l *slog.Logger) *slog.Logger {
	return asynclog.Demote(l, "lease acquired", "lease released")
}

func newCommand(n *node.Node, s singleton, cfg startConfig) *command {
	return &command{singleton: s, node: n, addr: cfg.socket, timing: cfg.Node.Timing.WithDefaults(), log: cfg.Logger.With("node", n.ID(), "key", s.key)}
}

// command is the work of a singleton, a group workload or a crontab entry.
type command struct {
	singleton
	node   *node.Node
	addr   string
	timing node.Timing
	log    *slog.Logger

	stallTimeout time.Duration // 0 means none
	lastToken    atomic.Uint64 // of the latest run
}

// lease is the part of a coord.Lease that a command uses.
type lease interface {
	Token() uint64
	Draining() <-chan struct{}
}

// run runs the command until it exits or has to stop. It returns nil if the command was
// asked to stop or exited with code 0, unless it had stalled. The error is stored in the
// cluster, so like the log it omits the arguments, which may be secret.
func (c *command) run(ctx context.Context, l lease, load *cpuLoad) error {
	status, stopRequested, err := c.execute(ctx, l, guard.Spec{Linger: c.timing.StopBudget}, load)
	if errors.Is(err, stall.Err) {
		return err
	}
	if err != nil {
		return fmt.Errorf("start %s: %w", c.argv[0], err)
	}
	if stopRequested && !usercode.ExitedCleanly(ctx, status.ExitCode()) {
		c.log.Warn("command failed while stopping", "token", l.Token(), "how", status.String())
	}
	if stopRequested || status.ExitCode() == 0 {
		return nil
	}
	return fmt.Errorf("%s: %s", c.argv[0], status)
}

// execute runs the command with the directory, input, additional variables and Linger of spec,
// and logs its output. It fails only if the command cannot be started, or stalls. load may be nil.
func (c *command) execute(ctx context.Context, l lease, spec guard.Spec, load *cpuLoad) (_ guard.Status, stopRequested bool, _ error) {
	runwatch.External(ctx)
	stalls, err := cli.NewStallWatch(c.stallTimeout, filepath.Dir(c.addr))
	if err != nil {
		return guard.Status{}, false, err
	}
	defer stalls.Close()
	logged, out, errOut, err := c.logPipes()
	if err != nil {
		return guard.Status{}, false, err
	}
	spec.Argv, spec.Key, spec.Token, spec.Stdout, spec.Stderr = c.argv, c.key, l.Token(), out, errOut
	spec.Env = slices.Concat(os.Environ(), spec.Env, stalls.Env(), []string{"MIW_KEY=" + c.key, fmt.Sprintf("MIW_TOKEN=%d", l.Token()), "MIW_ADDR=" + c.addr})
	spec.LingerAfterTerm = -1 // supervise ends a drain
	p, err := c.node.Spawn(ctx, spec)
	_, _ = out.Close(), errOut.Close() // the command has its own copies
	defer logged.Wait()
	if err != nil {
		return guard.Status{}, false, err
	}
	level := slog.LevelInfo
	if c.lastToken.Swap(l.Token()) == l.Token() {
		level = slog.LevelDebug // further runs under one lease are routine
	}
	c.log.Log(ctx, level, "command started", "pid", p.PID(), "token", l.Token(), "command", c.argv[0])
	stalls.Start(ctx, p, c.timing.StopBudget, c.stuckReporter(l.Token()))
	if load != nil {
		go load.measure(p, c.log) // a slow read of /proc must not delay a stop or a release
	}
	stopRequested = c.supervise(ctx, l, p)
	status, _ := p.Wait(context.WithoutCancel(ctx)) // fails only if the context is done
	if stopRequested || status.Reason != guard.ReasonExited || status.ExitCode() != 0 {
		level = slog.LevelInfo
	}
	c.log.Log(ctx, level, "command exited", "pid", p.PID(), "how", status.String())
	return status, stopRequested, stalls.Err()
}

// supervise waits for the command to exit, and stops it on a drain or when ctx is done. It
// reports whether a stop was requested.
func (c *command) supervise(ctx context.Context, l lease, p *guard.Process) (stopRequested bool) {
	draining := l.Draining()
	for {
		select {
		case <-p.Done():
			return stopRequested
		case <-draining:
			draining, stopRequested = nil, true
			_ = p.Signal(syscall.SIGTERM) // fails only if the command has exited
		case <-ctx.Done():
			budget := c.timing.KillTimeout
			if errors.Is(context.Cause(ctx), coord.ErrLost) {
				budget = c.timing.StopBudget
			}
			_ = p.Stop(budget)
			<-p.Done()
			return true
		}
	}
}

// logPipes returns the write ends of two pipes whose lines are logged.
func (c *command) logPipes() (logged *sync.WaitGroup, stdout, stderr *os.File, err error) {
	outR, outW, err := os.Pipe()
	if err != nil {
		return nil, nil, nil, err
	}
	errR, errW, err := os.Pipe()
	if err != nil {
		_, _ = outR.Close(), outW.Close()
		return nil, nil, nil, err
	}
	logged = new(sync.WaitGroup)
	logged.Go(func() { c.logLines(outR, "stdout") })
	logged.Go(func() { c.logLines(errR, "stderr") })
	return logged, outW, errW, nil
}

// maxLine is the length at which a line of output is split in the log.
const maxLine = 16 << 10

func (c *command) logLines(r io.ReadCloser, stream string) {
	defer r.Close()
	in := bufio.NewReaderSize(r, maxLine)
	for {
		line, err := in.ReadSlice('\n')
		if len(line) > 0 {
			asynclog.Throttle(c.log)
			c.log.Info(strings.ToValidUTF8(strings.TrimRight(string(line), "\r\n"), "\uFFFD"), "stream", stream)
		}
		if err != nil && !errors.Is(err, bufio.ErrBufferFull) {
			return
		}
	}
}
