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
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/load"
	"github.com/miwnode/miwnode/internal/platform/localcluster"
	"github.com/miwnode/miwnode/internal/platform/sysproc"
	"github.com/miwnode/miwnode/internal/wire"
)

// processCluster is three "miwnode start" processes on loopback.
type processCluster struct {
	self  string // path of this binary
	dir   string
	addrs []string
	args  []string // added to the arguments of each node
	env   []string // added to the environment of this process
	procs []*nodeProcess
}

type nodeProcess struct {
	*localcluster.Process
	dir, addr string
	client    *admin.Client
	status    wire.Status // when it became ready
}

// startProcesses starts a new cluster and waits until it is ready.
func (b *bench) startProcesses(ctx context.Context, env []string, args ...string) (*processCluster, error) {
	addrs, err := localcluster.FreeAddrs(3)
	if err != nil {
		return nil, err
	}
	c := &processCluster{self: b.self, addrs: addrs, args: args, env: env}
	if c.dir, err = os.MkdirTemp(b.dir, "p-"); err != nil {
		return nil, err
	}
	for i, addr := range addrs {
		p := &nodeProcess{dir: filepath.Join(c.dir, strconv.Itoa(i)), addr: addr}
		if p.client, err = admin.NewClient(admin.Config{Addr: filepath.Join(p.dir, api.SocketName)}); err == nil {
			err = c.start(p)
		}
		if err != nil {
			return nil, errors.Join(err, c.close())
		}
		c.procs = append(c.procs, p)
	}
	for _, p := range c.procs {
		if err := p.ready(ctx); err != nil {
			return nil, errors.Join(fmt.Errorf("node %s is not ready: %w", p.dir, err), c.close())
		}
	}
	return c, nil
}

// start starts or restarts p on its data directory.
func (c *processCluster) start(p *nodeProcess) error {
	args := []string{"start", "--data-dir", p.dir, "--bind", p.addr, "--api", "off", "--bootstrap-expect", "3", "--log-level", "error"}
	args = append(args, "--label", fsm.CrashHoldLabel+"=off") // owners are killed on purpose
	for _, addr := range c.addrs {
		args = append(args, "--join", addr)
	}
	cmd := exec.Command(c.self, append(args, c.args...)...)
	cmd.Env, cmd.Stderr, cmd.SysProcAttr = append(os.Environ(), c.env...), os.Stderr, sysproc.NewGroup()
	started, err := localcluster.Start(cmd)
	if err == nil {
		p.Process = started
	}
	return err
}

func (p *nodeProcess) get(ctx context.Context, path string, out any) error {
	_, err := p.client.Do(ctx, admin.Request{Method: "GET", Path: path}, out)
	return err
}

// ready polls the node's status until it reports ready.
func (p *nodeProcess) ready(ctx context.Context) error {
	ctx, cancel := p.WhileRunning(ctx)
	defer cancel()
	return localcluster.Retry(ctx, func(ctx context.Context) error {
		if err := p.get(ctx, "/v1/status", &p.status); err != nil || p.status.Ready {
			return err
		}
		return errors.New(p.status.ReadyReason)
	})
}

func (c *processCluster) close() error {
	var procs []*localcluster.Process
	for _, p := range c.procs {
		p.client.Close()
		procs = append(procs, p.Process)
	}
	_ = localcluster.Stop(10*time.Second, procs...) // a slow exit does not spoil the measurement
	return os.RemoveAll(c.dir)
}

// leader returns the index of the Raft leader.
func (c *processCluster) leader(ctx context.Context) (int, error) {
	for i, p := range c.procs {
		var s wire.Status
		if err := p.get(ctx, "/v1/status", &s); err != nil {
			return 0, err
		}
		if s.Role == "leader" {
			return i, nil
		}
	}
	return 0, errors.New("no node is the leader")
}

// placeLeader moves the leadership to a node that accept allows, unless it is on one already.
func (c *processCluster) placeLeader(ctx context.Context, accept func(leader int) bool) error {
	leader, err := c.leader(ctx)
	if err != nil || accept(leader) {
		return err
	}
	to := slices.IndexFunc([]int{0, 1, 2}, accept)
	step := admin.Request{Method: "POST", Path: "/v1/raft/step-down", Body: wire.StepDownRequest{To: c.procs[to].status.NodeID}}
	if _, err := c.procs[leader].client.Do(ctx, step, nil); err != nil {
		return err
	}
	return localcluster.Retry(ctx, func(ctx context.Context) error {
		if leader, err := c.leader(ctx); err != nil || leader == to {
			return err
		}
		return errors.New("the leadership has not moved")
	})
}

// waitForHolder waits until key is held and has at least the given number of waiters. It returns
// the index of the holder's node.
func (c *processCluster) waitForHolder(ctx context.Context, key string, waiters int) (holder int, err error) {
	err = localcluster.Retry(ctx, func(ctx context.Context) error {
		var list wire.Leases
		get := admin.Request{Method: "GET", Path: "/v1/leases", Query: map[string][]string{"key": {key}}}
		if _, err := c.procs[0].client.Do(ctx, get, &list); err != nil {
			return err
		}
		if len(list.Leases) == 0 || list.Leases[0].Holder == nil || list.Leases[0].Waiters < waiters {
			return fmt.Errorf("%s is not held with %d waiters", key, waiters)
		}
		holder = slices.IndexFunc(c.procs, func(p *nodeProcess) bool { return p.status.NodeID == list.Leases[0].Holder.NodeID })
		return nil
	})
	return holder, err
}

// benchFailover kills the leader and measures the time until an acquire through a survivor
// succeeds. The nodes get args as further arguments.
func benchFailover(args ...string) measurement {
	return func(ctx context.Context, b *bench) (row load.Row, err error) {
		c, err := b.startProcesses(ctx, nil, args...)
		if err != nil {
			return row, err
		}
		defer func() { err = errors.Join(err, c.close()) }()
		leader, err := c.leader(ctx)
		if err != nil {
			return row, err
		}
		survivor := c.procs[(leader+1)%3]
		var s wire.Session
		open := admin.Request{Method: "POST", Path: "/v1/sessions", Body: wire.OpenSessionRequest{TTL: wire.Duration(10 * time.Second)}}
		if _, err := survivor.client.Do(ctx, open, &s); err != nil {
			return row, err
		}
		begin := time.Now()
		c.procs[leader].Kill()
		acquire := admin.Request{
			Method: "POST", Path: "/v1/leases/acquire", IdempotencyKey: "bench",
			Body: wire.AcquireRequest{Key: "bench/failover", SessionID: s.SessionID},
		}
		if _, err := survivor.client.Do(ctx, acquire, nil); err != nil {
			return row, err
		}
		row.P50 = load.MS(time.Since(begin))
		return row, nil
	}
}

// benchWorkerCommand returns the hidden command that the crash cells run as a singleton.
// It holds a connection to a runListener for as long as it runs.
func benchWorkerCommand() *cobra.Command {
	return &cobra.Command{
		Use: "worker SOCKET", Hidden: true, Args: cli.ExactArgs(1, "the observer's socket"),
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
	begins  chan struct{}
}

func listenForRuns(path string) (*runListener, error) {
	ln, err := net.Listen("unix", path)
	if err != nil {
		return nil, err
	}
	w := &runListener{ln: ln, tracker: newRunTracker(), begins: make(chan struct{}, 16)}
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
				w.begins <- struct{}{}
				_, _ = r.ReadByte() // blocks until the worker exits
			}()
		}
	}()
	return w, nil
}

// benchCrash kills the node that holds the singleton, which is placed by at, and measures the time
// until the work runs again. With restart, the time is measured from the node's restart.
func benchCrash(at placement, killGuard, restart bool) measurement {
	return func(ctx context.Context, b *bench) (row load.Row, err error) {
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
		c, err := b.startProcesses(ctx, nil, "--singleton", fmt.Sprintf("bench='%s' bench worker '%s'", b.self, socket))
		if err != nil {
			return row, err
		}
		defer func() { err = errors.Join(err, c.close()) }()
		if err := receive(ctx, w.begins); err != nil {
			return row, err
		}
		holder, err := c.waitForHolder(ctx, "bench", 0)
		if err != nil {
			return row, err
		}
		// The singleton stays where it is, so the leadership must move.
		if err := c.placeLeader(ctx, func(leader int) bool { return at(leader, 0) == holder }); err != nil {
			return row, err
		}
		if _, err := c.waitForHolder(ctx, "bench", 2); err != nil {
			return row, err
		}
		guards := localcluster.Children(c.procs[holder].PID())
		begin := time.Now()
		c.procs[holder].Kill()
		if killGuard {
			for _, pid := range guards {
				sysproc.Kill(pid)
			}
		}
		if restart {
			if err := c.start(c.procs[holder]); err != nil {
				return row, err
			}
			begin = time.Now()
		}
		if err := receive(ctx, w.begins); err != nil {
			return row, err
		}
		return load.Row{P50: load.MS(time.Since(begin)), Overlap: w.tracker.overlaps}, nil
	}
}

// receive waits for a value on c.
func receive(ctx context.Context, c <-chan struct{}) error {
	select {
	case <-c:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// benchIdle measures the CPU usage of three idle nodes and their guards, and the memory of
// one node.
func benchIdle(ctx context.Context, b *bench) (row load.Row, err error) {
	c, err := b.startProcesses(ctx, nil)
	if err != nil {
		return row, err
	}
	defer func() { err = errors.Join(err, c.close()) }()
	if err := syncutil.Sleep(ctx, 5*time.Second); err != nil {
		return row, err
	}
	var pids []int
	for _, p := range c.procs {
		pids = append(append(pids, p.PID()), localcluster.Children(p.PID())...)
	}
	shares, err := localcluster.CPUShares(ctx, b.window, pids)
	if err != nil {
		return row, err
	}
	row.CPU = 100 * shares[0]
	row.RSS, err = localcluster.ResidentMB(c.procs[0].PID())
	return row, err
}

// benchHold measures how much more CPU an in-process cluster uses while one node holds
// 10,000 leases than while it is idle.
func benchHold(ctx context.Context, c *cluster) (load.Row, error) {
	n := c.follower(0)
	idle, _, err := c.sampleCPU(ctx)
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
	held, entries, err := c.sampleCPU(ctx)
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
}

// sampleCPU waits for earlier activity to settle. It then returns the CPU usage of this
// process over the window, in percent of one core, and the number of log entries written.
func (c *cluster) sampleCPU(ctx context.Context) (cpu, entries float64, err error) {
	if err := syncutil.Sleep(ctx, 3*time.Second); err != nil {
		return 0, 0, err
	}
	index := c.nodes[0].Status().AppliedIndex
	shares, err := localcluster.CPUShares(ctx, c.window, []int{os.Getpid()})
	if err != nil {
		return 0, 0, err
	}
	return 100 * shares[0], float64(c.nodes[0].Status().AppliedIndex - index), nil
}
