package bench

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/cmd/miwnode/internal/cmdutil"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/internal/platform/sysproc"
	"github.com/miwnode/miwnode/load"
)

// processCluster is three "miwnode start" processes on loopback.
type processCluster struct {
	b     *bench
	dir   string
	addrs []string
	args  []string
	env   []string // added to the environment of this process
	procs []*nodeProcess
}

type nodeProcess struct {
	dir    string
	cmd    *exec.Cmd
	client *api.Client
	status api.Status // when it became ready
}

func (b *bench) startProcesses(ctx context.Context, args ...string) (*processCluster, error) {
	return b.startProcessesWith(ctx, nil, args...)
}

// startProcessesWith is like startProcesses, but adds env to the environment of the nodes.
func (b *bench) startProcessesWith(ctx context.Context, env []string, args ...string) (*processCluster, error) {
	dir, err := os.MkdirTemp(b.dir, "p-")
	if err != nil {
		return nil, err
	}
	c := &processCluster{b: b, dir: dir, args: args, env: env}
	if c.addrs, err = cmdutil.FreeAddrs(3); err != nil {
		return nil, err
	}
	for i := range c.addrs {
		p, err := c.start(ctx, i)
		if err != nil {
			return nil, errors.Join(err, c.close())
		}
		c.procs = append(c.procs, p)
	}
	for _, p := range c.procs {
		if err := p.ready(ctx); err != nil {
			return nil, errors.Join(err, c.close())
		}
	}
	return c, nil
}

// start starts or restarts process i on its data directory.
func (c *processCluster) start(ctx context.Context, i int) (*nodeProcess, error) {
	p := &nodeProcess{dir: filepath.Join(c.dir, strconv.Itoa(i))}
	args := []string{
		"start", "--data-dir", p.dir, "--bind", c.addrs[i], "--api", "off", "--bootstrap-expect", "3", "--log-level", "error",
	}
	for _, addr := range c.addrs {
		args = append(args, "--join", addr)
	}
	p.cmd = exec.CommandContext(context.WithoutCancel(ctx), c.b.self, append(args, c.args...)...)
	p.cmd.Env = append(os.Environ(), c.env...)
	p.cmd.Stderr = os.Stderr
	p.cmd.SysProcAttr = sysproc.NewGroup()
	var err error
	if p.client, err = api.NewClient(api.ClientConfig{Addr: filepath.Join(p.dir, api.SocketName)}); err != nil {
		return nil, err
	}
	return p, p.cmd.Start()
}

// ready polls the node's status until it reports ready.
func (p *nodeProcess) ready(ctx context.Context) error {
	for {
		if _, err := p.client.Do(ctx, api.Request{Method: "GET", Path: "/v1/status"}, &p.status); err == nil && p.status.Ready {
			return nil
		}
		if err := pause(ctx, 5*time.Millisecond); err != nil {
			return fmt.Errorf("node %s is not ready: %w", p.dir, err)
		}
	}
}

func pause(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// kill kills the process to simulate a crash.
func (p *nodeProcess) kill() {
	_ = p.cmd.Process.Kill()
	_ = p.cmd.Wait()
}

// guards returns the PIDs of the node's child processes, which is normally just its guard.
// The kernel lists children per thread.
func (p *nodeProcess) guards() (pids []int) {
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", p.cmd.Process.Pid))
	for _, path := range threads {
		b, err := os.ReadFile(path)
		if err != nil {
			continue // the thread has exited
		}
		for f := range strings.FieldsSeq(string(b)) {
			if pid, err := strconv.Atoi(f); err == nil {
				pids = append(pids, pid)
			}
		}
	}
	return pids
}

func (c *processCluster) close() error {
	for _, p := range c.procs {
		_ = p.cmd.Process.Signal(syscall.SIGTERM)
	}
	for _, p := range c.procs {
		done := make(chan struct{})
		go func() { _ = p.cmd.Wait(); close(done) }()
		select {
		case <-done:
		case <-time.After(10 * time.Second):
			_ = p.cmd.Process.Kill()
			<-done
		}
		p.client.Close()
	}
	return os.RemoveAll(c.dir)
}

// leader returns the index of the Raft leader.
func (c *processCluster) leader(ctx context.Context) (int, error) {
	for i, p := range c.procs {
		var s api.Status
		if _, err := p.client.Do(ctx, api.Request{Method: "GET", Path: "/v1/status"}, &s); err != nil {
			return 0, err
		}
		if s.Role == "leader" {
			return i, nil
		}
	}
	return 0, errors.New("no node is the leader")
}

// transferLeadership makes process to the leader and waits for the change.
func (c *processCluster) transferLeadership(ctx context.Context, leader, to int) error {
	step := api.Request{Method: "POST", Path: "/v1/raft/step-down", Body: api.StepDownRequest{To: c.procs[to].status.NodeID}}
	if _, err := c.procs[leader].client.Do(ctx, step, nil); err != nil {
		return err
	}
	for leader != to {
		if err := pause(ctx, 10*time.Millisecond); err != nil {
			return err
		}
		leader, _ = c.leader(ctx)
	}
	return nil
}

func benchFailoverDefault(ctx context.Context, b *bench) (load.Row, error) {
	return b.failover(ctx)
}

func benchFailoverFast(ctx context.Context, b *bench) (load.Row, error) {
	return b.failover(ctx, "--raft-timeout", "200ms")
}

// failover kills the leader and measures the time until an acquire through a survivor
// succeeds.
func (b *bench) failover(ctx context.Context, args ...string) (row load.Row, err error) {
	c, err := b.startProcesses(ctx, args...)
	if err != nil {
		return row, err
	}
	defer func() { err = errors.Join(err, c.close()) }()
	leader, err := c.leader(ctx)
	if err != nil {
		return row, err
	}
	survivor := c.procs[(leader+1)%3]
	var s api.Session
	open := api.Request{Method: "POST", Path: "/v1/sessions", Body: api.OpenSessionRequest{TTL: api.Duration(10 * time.Second)}}
	if _, err := survivor.client.Do(ctx, open, &s); err != nil {
		return row, err
	}
	begin := time.Now()
	c.procs[leader].kill()
	acquire := api.Request{
		Method: "POST", Path: "/v1/leases/acquire", IdempotencyKey: "bench",
		Body: api.AcquireRequest{Key: "bench/failover", SessionID: s.SessionID},
	}
	if _, err := survivor.client.Do(ctx, acquire, nil); err != nil {
		return row, err
	}
	row.P50 = load.MS(time.Since(begin))
	return row, nil
}

// benchWorkerCommand returns the hidden command that the crash cells run as a singleton.
// It holds a connection to a runListener for as long as it runs.
func benchWorkerCommand() *cobra.Command {
	return &cobra.Command{
		Use: "worker SOCKET", Hidden: true, Args: cmdutil.ExactArgs(1, "the observer's socket"),
		Short:   "Report a run to an observer until SIGTERM (used internally by bench)",
		Example: "  miwnode bench worker /tmp/observer.sock",
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, stop := signal.NotifyContext(cmd.Context(), syscall.SIGTERM)
			defer stop()
			conn, err := net.Dial("unix", args[0])
			if err != nil {
				return err
			}
			defer conn.Close()
			if _, err := fmt.Fprintln(conn, os.Getenv("MIW_TOKEN")); err != nil {
				return err
			}
			<-ctx.Done()
			return nil
		},
	}
}

// runListener observes the runs of one singleton. Each connection is one run.
type runListener struct {
	ln      net.Listener
	tracker *runTracker
	begins  chan time.Time
}

func listenForRuns(path string) (*runListener, error) {
	ln, err := net.Listen("unix", path)
	if err != nil {
		return nil, err
	}
	w := &runListener{ln: ln, tracker: newRunTracker(), begins: make(chan time.Time, 16)}
	go func() {
		for {
			conn, err := ln.Accept()
			if err != nil {
				return
			}
			go func() {
				defer conn.Close()
				r := bufio.NewReader(conn)
				token, err := r.ReadString('\n')
				if err != nil {
					return
				}
				defer w.tracker.begin("bench", strings.TrimSpace(token))()
				w.begins <- time.Now()
				_, _ = r.ReadByte() // blocks until the worker exits
			}()
		}
	}()
	return w, nil
}

func benchCrashGuard(ctx context.Context, b *bench) (load.Row, error) {
	return b.crash(ctx, func(leader int) int { return (leader + 1) % 3 }, false)
}

func benchCrashLeader(ctx context.Context, b *bench) (load.Row, error) {
	return b.crash(ctx, func(leader int) int { return leader }, false)
}

func benchCrashRestart(ctx context.Context, b *bench) (load.Row, error) {
	return b.crash(ctx, func(leader int) int { return (leader + 1) % 3 }, true)
}

// crash kills the node that holds the singleton and measures the time until the work runs
// again. pick maps the index of the leader to the index that the killed node must have.
// With restart, the guard is killed too, and the time is measured from the node's restart.
func (b *bench) crash(ctx context.Context, pick func(leader int) int, restart bool) (row load.Row, err error) {
	dir, err := os.MkdirTemp(b.dir, "o-")
	if err != nil {
		return row, err
	}
	defer os.RemoveAll(dir)
	socket := filepath.Join(dir, "observer.sock")
	w, err := listenForRuns(socket)
	if err != nil {
		return row, err
	}
	defer w.ln.Close()
	c, err := b.startProcesses(ctx, "--singleton", fmt.Sprintf("bench='%s' bench worker '%s'", b.self, socket))
	if err != nil {
		return row, err
	}
	defer func() { err = errors.Join(err, c.close()) }()
	if err := w.next(ctx); err != nil {
		return row, err
	}
	holder, err := c.holder(ctx)
	if err != nil {
		return row, err
	}
	// Move the leadership as pick requires; the singleton stays where it is.
	if leader, err := c.leader(ctx); err != nil {
		return row, err
	} else if pick(leader) != holder {
		to := slices.IndexFunc([]int{0, 1, 2}, func(i int) bool { return pick(i) == holder })
		if err := c.transferLeadership(ctx, leader, to); err != nil {
			return row, err
		}
	}
	if err := c.waitForWaiters(ctx, 2); err != nil {
		return row, err
	}
	guards := c.procs[holder].guards()
	begin := time.Now()
	c.procs[holder].kill()
	if restart {
		for _, pid := range guards {
			sysproc.Kill(pid)
		}
		if c.procs[holder], err = c.start(ctx, holder); err != nil {
			return row, err
		}
		begin = time.Now()
	}
	if err := w.next(ctx); err != nil {
		return row, err
	}
	return load.Row{P50: load.MS(time.Since(begin)), Overlap: w.tracker.overlaps}, nil
}

// next waits for the next run to start.
func (w *runListener) next(ctx context.Context) error {
	select {
	case <-w.begins:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (c *processCluster) lease(ctx context.Context) (api.Lease, error) {
	var leases api.Leases
	get := api.Request{Method: "GET", Path: "/v1/leases", Query: map[string][]string{"key": {"bench"}}}
	if _, err := c.procs[0].client.Do(ctx, get, &leases); err != nil {
		return api.Lease{}, err
	}
	if len(leases.Leases) != 1 || leases.Leases[0].Holder == nil {
		return api.Lease{}, errors.New("the singleton's key is not held")
	}
	return leases.Leases[0], nil
}

// holder returns the index of the node that holds the singleton's key. It polls, because
// the replica may show the grant shortly after the work has started.
func (c *processCluster) holder(ctx context.Context) (int, error) {
	l, err := c.lease(ctx)
	for ; err != nil; l, err = c.lease(ctx) {
		if err := pause(ctx, 5*time.Millisecond); err != nil {
			return 0, err
		}
	}
	return slices.IndexFunc(c.procs, func(p *nodeProcess) bool { return p.status.NodeID == l.Holder.NodeID }), nil
}

// waitForWaiters waits until the singleton's key has n waiters.
func (c *processCluster) waitForWaiters(ctx context.Context, n int) error {
	for {
		if l, err := c.lease(ctx); err == nil && l.Waiters >= n {
			return nil
		}
		if err := pause(ctx, 10*time.Millisecond); err != nil {
			return err
		}
	}
}

// benchIdle measures the CPU usage of three idle nodes and their guards, and the memory of
// one node.
func benchIdle(ctx context.Context, b *bench) (row load.Row, err error) {
	c, err := b.startProcesses(ctx)
	if err != nil {
		return row, err
	}
	defer func() { err = errors.Join(err, c.close()) }()
	if err := pause(ctx, 5*time.Second); err != nil {
		return row, err
	}
	var pids []int
	for _, p := range c.procs {
		pids = append(append(pids, p.cmd.Process.Pid), p.guards()...)
	}
	before, err := cpuOf(pids)
	if err != nil {
		return row, err
	}
	if err := pause(ctx, b.window); err != nil {
		return row, err
	}
	after, err := cpuOf(pids)
	if err != nil {
		return row, err
	}
	row.CPU = 100 * (after - before).Seconds() / b.window.Seconds()
	row.RSS, err = rssOf(c.procs[0].cmd.Process.Pid)
	return row, err
}

// cpuOf returns the total user and system time of the processes, at a resolution of 10ms
// each.
func cpuOf(pids []int) (sum time.Duration, err error) {
	for _, pid := range pids {
		b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		if err != nil {
			return 0, err
		}
		_, rest, _ := strings.Cut(string(b), ") ")
		f := strings.Fields(rest)
		for _, ticks := range f[11:13] {
			n, err := strconv.Atoi(ticks)
			if err != nil {
				return 0, err
			}
			sum += time.Duration(n) * 10 * time.Millisecond
		}
	}
	return sum, nil
}

// rssOf returns the resident memory of a process in MB.
func rssOf(pid int) (float64, error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return 0, err
	}
	_, rest, _ := strings.Cut(string(b), "VmRSS:")
	f := strings.Fields(rest)
	if len(f) == 0 {
		return 0, errors.New("no VmRSS")
	}
	kb, err := strconv.ParseFloat(f[0], 64)
	return kb / 1024, err
}

// benchHold measures how much more CPU an in-process cluster uses while one node holds
// 10,000 leases than while it is idle.
func benchHold(ctx context.Context, b *bench) (load.Row, error) {
	return b.inCluster(ctx, func(c *cluster) (load.Row, error) {
		n := c.follower(0)
		idle, _, err := b.sampleCPU(ctx, c)
		if err != nil {
			return load.Row{}, err
		}
		var leases []*coord.Lease
		for i := range 10_000 {
			l, err := coord.Acquire(ctx, n, "bench/hold/"+strconv.Itoa(i))
			if err != nil {
				return load.Row{}, err
			}
			leases = append(leases, l)
		}
		held, entries, err := b.sampleCPU(ctx, c)
		if err != nil {
			return load.Row{}, err
		}
		for _, l := range leases {
			if !l.Valid() {
				return load.Row{}, errors.New("a lease was lost")
			}
			if err := l.Release(ctx); err != nil {
				return load.Row{}, err
			}
		}
		return load.Row{CPU: held - idle, Entries: entries}, nil
	})
}

// sampleCPU waits for earlier activity to settle. It then returns the CPU usage of this
// process over the window, in percent of one core, and the number of log entries written.
func (b *bench) sampleCPU(ctx context.Context, c *cluster) (cpu, entries float64, err error) {
	if err := pause(ctx, 3*time.Second); err != nil {
		return 0, 0, err
	}
	self := []int{os.Getpid()}
	before, err := cpuOf(self)
	if err != nil {
		return 0, 0, err
	}
	index := c.nodes[0].Status().AppliedIndex
	if err := pause(ctx, b.window); err != nil {
		return 0, 0, err
	}
	after, err := cpuOf(self)
	return 100 * (after - before).Seconds() / b.window.Seconds(), float64(c.nodes[0].Status().AppliedIndex - index), err
}
