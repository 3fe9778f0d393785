// Package execcmd has miwnode exec, which runs a command under a lease. It combines package execcmdent
// with a guard process of its own.
package execcmd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/client"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/app/settings"
	"github.com/miwnode/miwnode/internal/base/asynclog"
	"github.com/miwnode/miwnode/internal/base/stall"
	"github.com/miwnode/miwnode/internal/base/userpath"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/guard"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
	"github.com/miwnode/miwnode/internal/shared/slotkey"
	"github.com/miwnode/miwnode/node"
)

func Command(a *cli.App) *cobra.Command {
	e := &execution{a: a}
	cmd := &cobra.Command{
		Use: "exec --key KEY [flags] -- CMD [ARG...]", Short: "Run a command while holding a lease",
		Long: `Acquire the lease on a key and run a command while holding it. The command gets
MIW_KEY, MIW_TOKEN and MIW_ADDR in its environment. Pass MIW_TOKEN, the fencing
token, to every system that the command writes to, and have that system reject lower
tokens. Do not change MIW_RUN, by which the guard identifies its processes.

If the lease cannot be renewed, the command and its descendants get SIGTERM, and then
SIGKILL before the key can be granted again. A process can still outlive the lease, for
example if the machine is paused or the process has changed its user. Only the fencing
token protects against that. The limits are listed in
https://github.com/miwnode/miwnode/blob/main/docs/guarantees.md#work-that-does-not-stop.

A revocation normally reaches the command at once, and otherwise with the next
keep-alive: within a fifth of the TTL, and at most 2s.

Unless --wait sets a limit, exec waits until the key is free, even through outages,
and reports once what it is waiting for. SIGINT, SIGTERM, SIGHUP, SIGQUIT, SIGUSR1
and SIGUSR2 are forwarded to the command; a command that ignores them keeps running.

As under flock(1), the command inherits the descriptors, limits and terminal of exec.
Suspending it with Ctrl-Z also stops the renewals, so the lease is lost after --ttl.

Processes that the command leaves running may finish under the lease for --linger, or
for up to 30s after a SIGTERM. Then they are stopped, and exec names them.

With --min-hold, nobody gets the key again until that long after the grant, but exec
still returns when the command ends. Combine it with --wait 0s so that a job that cron
starts on several hosts within that time runs only once, however short it is.

With --stall-timeout, the command must touch the file in MIW_HEARTBEAT_FILE at least
that often. Otherwise it is stopped, and the lease is released as failed.

With --once, the command runs until it has succeeded once in the cluster. If the key is
marked as done, exec runs nothing and exits with 0. Otherwise it marks the key after
the command has exited with 0 without being interrupted. A crash before that lets the
command run again, and so does miwnode checkpoint delete KEY.

With --limit N, up to N commands hold the key at a time, in the order of their arrival.
Each has a slot from 0 to N-1 in MIW_SLOT, and its own lease on the key KEY#SLOT.

The exit code is that of the command, or one of these:

  69     no node or no quorum was available during all of --wait, or the socket
         denies access
  75     the lease was lost, or the command stalled
  124    --wait timed out
  126    the command cannot be run
  127    the command was not found
  128+n  signal n ended the command or the wait`,
		Example: `  miwnode exec --key nightly -- ./report.sh
  miwnode exec --key nightly --wait 10s -- ./report.sh    # give up after 10s (exit code 124)
  miwnode exec --key nightly --wait 0s -- ./report.sh     # run only if the key is free now
  miwnode exec --key nightly --wait 0s --min-hold 5m -- ./report.sh    # and not again for 5m
  miwnode exec --key schema-v2 --once -- ./migrate.sh     # skip it once it has succeeded
  miwnode exec --key export --limit 3 -- ./export.sh      # at most three at a time
  miwnode exec --key migrate --ttl 30s -- sh -c 'echo "token $MIW_TOKEN"; ./migrate'`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return cli.UsageError(cmd, "the command is missing: put it after --")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if !cmd.Flags().Changed("key") {
				return cli.UsageError(cmd, "--key is missing: it names the lease")
			}
			if err := cli.CheckKey(e.key); err != nil {
				return cli.UsageError(cmd, "--key: %v", err)
			}
			if e.ttl < node.MinSessionTTL || e.ttl > node.MaxSessionTTL {
				return cli.UsageError(cmd, "--ttl is %v: it must be between %v and %v", e.ttl, node.MinSessionTTL, node.MaxSessionTTL)
			}
			e.limited = cmd.Flags().Changed("wait")
			if e.wait < 0 {
				return cli.UsageError(cmd, "--wait is %v: it must not be negative", e.wait)
			}
			if e.linger < 0 {
				return cli.UsageError(cmd, "--linger is %v: it must not be negative", e.linger)
			}
			if e.minHold < 0 || e.minHold > fsm.MaxMinHold {
				return cli.UsageError(cmd, "--min-hold is %v: it must be between 0s and %v", e.minHold, fsm.MaxMinHold)
			}
			if err := stall.Check(e.stallTimeout); err != nil {
				return cli.UsageError(cmd, "--stall-timeout is %v: %v", e.stallTimeout, err)
			}
			switch {
			case e.slots > slotkey.MaxLimit:
				return cli.UsageError(cmd, "--limit is %d: it must be between 1 and %d", e.slots, slotkey.MaxLimit)
			case e.once && e.slots != 0:
				return cli.UsageError(cmd, "--once and --limit cannot be combined: work that runs once has one holder")
			case e.once && e.minHold != 0:
				return cli.UsageError(cmd, "--once and --min-hold cannot be combined: --once already prevents a second run")
			}
			c, err := a.Client(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			watch, _ := a.LookupEnv(apiclient.WatchVariable)
			if e.disableWatch, err = apiclient.WatchDisabled(watch); err != nil {
				return cli.UsageError(cmd, "%v", err)
			}
			e.client, e.argv = c, args
			err = e.run(cmd.Context())
			if e.sawInterrupt && cli.ExitCodeOf(err) == cli.ExitSignal+int(syscall.SIGINT) && e.onTerminal() {
				exitByInterrupt()
			}
			return err
		},
	}
	cmd.Flags().SetInterspersed(false)
	cmd.Flags().StringVar(&e.key, "key", "", "key of the lease")
	cmd.Flags().DurationVar(&e.wait, "wait", 0, "maximum time to wait for the lease, including outages; 0s does not wait (default: no limit)")
	cmd.Flags().DurationVar(&e.ttl, "ttl", node.DefaultSessionTTL, "TTL of the session that holds the lease, from 2s to 60s, and long enough for the node's margin")
	cmd.Flags().DurationVar(&e.linger, "linger", 10*time.Second, "maximum time for processes that the command leaves running to finish")
	cmd.Flags().DurationVar(&e.minHold, "min-hold", 0, "keep the key unavailable until this long after the grant, even if the command ends sooner")
	cmd.Flags().DurationVar(&e.stallTimeout, "stall-timeout", 0, "stop the command if it does not touch $MIW_HEARTBEAT_FILE for this long (default: no limit)")
	cmd.Flags().BoolVar(&e.once, "once", false, "run the command only if it has not yet succeeded under this key")
	cmd.Flags().Var(&e.slots, "limit", "number of commands that may hold the key at a time, up to 1000 (default: 1)")
	return cmd
}

// execution is one invocation of the exec command.
type execution struct {
	a       *cli.App
	client  *admin.Client // for the requests that explain a wait
	key     string
	wait    time.Duration
	limited bool
	ttl     time.Duration
	linger  time.Duration
	minHold time.Duration
	once    bool
	slots   cli.PositiveInt // --limit, or 0
	argv    []string

	disableWatch bool // from MIW_WATCH

	stallTimeout time.Duration
	stalls       *stallWatch

	sawInterrupt bool      // this process or the command got SIGINT
	lastSignal   os.Signal // that was forwarded to the command, or nil
}

// run acquires the lease and runs the command under it.
func (e *execution) run(ctx context.Context) error {
	asynclog.CatchSIGPIPE()
	if err := os.Unsetenv(settings.SecretVariable); err != nil { // in a node's container, every process inherits it
		return err
	}
	if _, err := exec.LookPath(e.argv[0]); err != nil && !errors.Is(err, exec.ErrDot) && os.Getenv("PATH") != "" {
		return e.lookupError(err)
	}
	var g *guard.Guard
	awaitGuard := sync.OnceValue(func() (err error) {
		if g, err = guard.Start(guard.Config{StopBudget: stopBudget(e.ttl), Inherit: true}); err != nil {
			return fmt.Errorf("cannot start the guard process: %w", err)
		}
		return nil
	})
	go awaitGuard() // while the session is being opened
	closeGuard := func() {
		if awaitGuard() == nil {
			_ = g.Close(context.WithoutCancel(ctx))
		}
	}
	defer closeGuard()
	signals := cli.NotifyForwardable()
	defer signals.Stop()
	// Before the grant, so that a failure does not use up a minimum hold.
	var err error
	if e.stalls, err = newStallWatch(e.stallTimeout); err != nil {
		return err
	}
	defer e.stalls.Close()

	w, err := e.newWaiter()
	if err != nil {
		return err
	}
	var s *client.Session
	var lease *client.Lease
	err = e.untilSignal(ctx, signals, func(ctx context.Context) (err error) {
		s, lease, err = w.acquire(ctx, awaitGuard)
		return err
	})
	if s != nil {
		defer closeSession(s, lease, e.a.Timeout, closeGuard)
	}
	if errors.Is(err, errAlreadyDone) {
		e.report("%q is already done; to run it again, use miwnode checkpoint delete", e.key)
		return nil
	}
	if err != nil {
		return err
	}
	signals.NotifyIgnored() // the command may handle them
	return e.supervise(ctx, g, s, lease, signals)
}

// report prints one line on standard error. It gives up if nobody reads it.
func (e *execution) report(format string, args ...any) {
	asynclog.Within(cli.StderrTimeout, func() { _ = cli.PrintLine(e.a.Stderr, "miwnode exec: "+format, args...) })
}

func (e *execution) lookupError(err error) error {
	code := cli.ExitNotExecutable
	if errors.Is(err, exec.ErrNotFound) || errors.Is(err, os.ErrNotExist) {
		code = cli.ExitNotFound
	}
	if inner := (*exec.Error)(nil); errors.As(err, &inner) {
		err = inner.Err
	}
	return cli.WithExitCode(code, fmt.Errorf("%s cannot be run: %w", e.argv[0], err))
}

// untilSignal calls wait with a context that a signal cancels. It then returns the error for that
// signal, even if wait has succeeded.
func (e *execution) untilSignal(ctx context.Context, signals *cli.SignalQueue, wait func(context.Context) error) error {
	ctx, release := signals.Interruptible(ctx)
	err := wait(ctx)
	release()
	if sig, ok := errors.AsType[*cli.SignalError](context.Cause(ctx)); ok {
		e.sawInterrupt = sig.Signal == syscall.SIGINT
		return cli.WithExitCode(cli.ExitSignal+int(sig.Signal), fmt.Errorf("%v while waiting for %q", sig, e.key))
	}
	return err
}

// supervise runs the command under the lease. The guard kills the command at a deadline,
// which watch extends after each confirmed keep-alive that lists the lease.
func (e *execution) supervise(ctx context.Context, g *guard.Guard, s *client.Session, lease *client.Lease, signals *cli.SignalQueue) error {
	if err := g.Feed(e.feed(s, lease)); err != nil {
		return err
	}
	p, err := g.Spawn(ctx, guard.Spec{
		Argv: e.argv, Env: slices.Concat(os.Environ(), e.env(lease), e.stalls.Env()),
		Stdin: cli.AsFile(e.a.Stdin), Stdout: cli.AsFile(e.a.Stdout), Stderr: cli.AsFile(e.a.Stderr),
		Key: lease.Key(), Token: lease.Token(),
		Linger: e.linger, LingerAfterTerm: max(e.linger, node.DefaultDrainTimeout),
	})
	if err != nil {
		if code := guard.ExitCode(err); code == cli.ExitNotFound || code == cli.ExitNotExecutable {
			return cli.WithExitCode(code, err)
		}
		return fmt.Errorf("start %s: %w", e.argv[0], err)
	}
	e.stalls.Start(lease.Context(), p, stopBudget(e.ttl), e.stuckReporter(s, lease))
	lost := e.watch(g, p, s, lease, signals)
	status, err := p.Wait(context.WithoutCancel(ctx))
	if err != nil {
		return fmt.Errorf("wait for %s: %w", e.argv[0], err)
	}
	e.sawInterrupt = e.sawInterrupt || status.Signal == syscall.SIGINT
	if left := p.StoppedDescendants(); len(left) > 0 {
		e.report("stopped processes that the command left running (see --linger): %s", strings.Join(left, ", "))
	}
	if err := e.stalls.Err(); err != nil {
		return e.releaseStalled(ctx, s, lease, err)
	}
	switch {
	case lost == nil && (status.Reason == guard.ReasonDeadline):
		lost = errors.New("it could not be renewed in time")
	case lost == nil && status.Reason == guard.ReasonGuardDied:
		lost = errors.New("the guard process died")
	}
	if lost != nil {
		return cli.WithExitCode(cli.ExitLeaseLost, fmt.Errorf("lost the lease on %q: %w; the command was stopped", lease.Key(), lost))
	}
	if code := status.ExitCode(); code != 0 {
		return cli.WithExitCode(code, nil)
	}
	if e.sawInterrupt && len(p.StoppedDescendants()) > 0 {
		return cli.WithExitCode(cli.ExitSignal+int(syscall.SIGINT), nil)
	}
	if e.once {
		return e.markDone(ctx, p, lease, signals.C)
	}
	return nil
}

// env returns the variables by which the command finds its lease and the node.
func (e *execution) env(lease *client.Lease) []string {
	env := []string{"MIW_KEY=" + lease.Key(), fmt.Sprintf("MIW_TOKEN=%d", lease.Token()), "MIW_ADDR=" + absoluteAddr(e.client.Addr())}
	if e.slots != 0 {
		env = append(env, fmt.Sprintf("MIW_SLOT=%d", lease.Slot()))
	}
	if !cli.IsURL(e.client.Addr()) {
		return env
	}
	// The command could open these files anyway. What came through a pipe or standard input is
	// meant for exec alone.
	for name, path := range map[string]string{"MIW_API_TOKEN_FILE": e.a.TokenFile, "MIW_TLS_CA": e.a.TLSCA} {
		if info, err := os.Stat(path); err == nil && info.Mode().IsRegular() && path != "/dev/stdin" && !strings.HasPrefix(path, "/dev/fd/") {
			env = append(env, name+"="+absoluteAddr(path))
		}
	}
	return env
}

// watch extends the guard's deadlines and forwards signals until the command exits. If the
// lease was lost, it returns the reason.
func (e *execution) watch(g *guard.Guard, p *guard.Process, s *client.Session, lease *client.Lease, signals *cli.SignalQueue) (lost error) {
	draining, ended := lease.Draining(), lease.Context().Done()
	for {
		renewed := lease.Renewed()
		if lease.Valid() {
			_ = g.Feed(e.feed(s, lease)) // if the guard is gone, so is the command
		}
		select {
		case <-p.Done():
			return lost
		case <-renewed:
		case sig := <-signals.C:
			e.sawInterrupt, e.lastSignal = e.sawInterrupt || sig == os.Interrupt, sig
			_ = p.Signal(sig.(syscall.Signal)) // fails only if the command has exited
		case <-draining:
			if draining = nil; lease.Context().Err() == nil {
				// The lease stays held until the command has exited.
				lost = errHandOver
				_ = p.Signal(syscall.SIGTERM)
			}
		case <-ended:
			ended = nil
			if reason := lossReason(context.Cause(lease.Context())); reason != nil {
				lost = reason
				_ = p.Stop(stopBudget(e.ttl))
			}
		}
	}
}

var (
	errSessionLost = errors.New("the session was lost")
	errRevoked     = errors.New("it was revoked")
	errHandOver    = errors.New("another instance requested it, or it was paused")
)

// lossReason explains why a lease's context was cancelled. It returns nil for a missed
// deadline, which the guard enforces and reports.
func lossReason(cause error) error {
	switch _, refused := errors.AsType[*client.Error](cause); {
	case errors.Is(cause, client.ErrRevoked):
		return errRevoked
	case errors.Is(cause, client.ErrMoved):
		return errHandOver
	case refused:
		return errSessionLost
	}
	return nil
}

// stopBudget returns the time between SIGTERM and SIGKILL when the lease is about to expire.
func stopBudget(ttl time.Duration) time.Duration { return min(time.Second, ttl/8) }

// feed returns the deadlines and the session to pass to the guard.
func (e *execution) feed(s *client.Session, lease *client.Lease) guard.Feed {
	killAt := guard.BootTime() // read first, so that a pause makes the deadlines earlier
	killAt += lease.Remaining()
	return guard.Feed{
		StopAt: killAt - stopBudget(e.ttl), KillAt: killAt,
		Session: &guard.Session{ID: s.ID(), TTL: e.ttl, HTTP: &guard.HTTP{Addr: absoluteAddr(e.client.Addr()), Token: e.client.Token(), CAFile: e.a.TLSCA}},
	}
}

// closeSession releases the lease, unless it is nil, and closes the session, both within
// limit. Nothing may still run under the lease. If a request fails, the session expires after
// its TTL. Once the release is confirmed, released runs beside the last request, unless it is nil.
func closeSession(s *client.Session, lease *client.Lease, limit time.Duration, released func()) {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	confirmed := lease != nil && lease.Release(ctx) == nil
	if confirmed && released != nil {
		go released()
	}
	_ = s.Close(ctx) // it releases the lease too
}

// onTerminal reports whether one of the standard streams is a terminal.
func (e *execution) onTerminal() bool {
	return slices.ContainsFunc([]any{e.a.Stdin, e.a.Stdout, e.a.Stderr}, cli.IsTerminal)
}

// exitByInterrupt terminates this process with SIGINT, unless it ignores that signal. After
// Ctrl-C, bash ends a script only if the current command dies of the signal.
func exitByInterrupt() {
	if self, err := os.FindProcess(os.Getpid()); err == nil && self.Signal(os.Interrupt) == nil {
		<-time.After(time.Second) // another thread may handle the signal
	}
}

func absoluteAddr(addr string) string {
	if filepath.IsAbs(addr) || len(addr) == 0 || cli.IsURL(addr) {
		return addr
	}
	abs, err := userpath.Abs(addr)
	if err != nil {
		return addr
	}
	return abs
}
