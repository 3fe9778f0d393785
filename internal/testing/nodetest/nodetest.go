package nodetest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/clock"
	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/hook/testhook"
	"github.com/miwnode/miwnode/node"
	"github.com/miwnode/miwnode/transport/memnet"
)

// JournalBytes is the size of each node's write-ahead log. It is small, so that tests fill it.
const JournalBytes = 64 << 10

// port is the port on which every node listens on its own host.
const port = "7400"

// DefaultWait is how long a Wait method may take, in simulated time, before it fails the test.
const DefaultWait = 60 * time.Second

// Config describes a cluster. A zero field selects its default.
type Config struct {
	// Nodes is the number of nodes that New starts; default 3.
	Nodes int
	// Seed seeds the network's delays and losses.
	Seed uint64
	// Expect is the nodes' BootstrapExpect; default Nodes. Nodes added later join only.
	Expect int
	// Voters is the nodes' Voters; default node.DefaultVoters.
	Voters int
	Timing node.Timing
	// Edit changes the configuration of node i before each start.
	Edit func(i int, cfg *node.Config)
	// Seams changes the test hooks of node i before each start.
	Seams func(i int, s *failpoint.Hooks)
	// Clock returns the rate and offset of node i's clock; default 1 and 0.
	Clock func(i int) (rate float64, offset time.Duration)
	// Idle makes New create the nodes without starting them.
	Idle bool
	// Log receives the nodes' logs; nil discards them, unless MIW_TEST_LOG is set.
	Log *slog.Logger
	// Unchecked disables the invariant checks, for tests that violate them deliberately.
	Unchecked bool
}

// Cluster is a set of nodes on one network.
type Cluster struct {
	t   testing.TB
	cfg Config
	dir string

	// Net is the nodes' network; node i runs on Host(i).
	Net *memnet.Net

	mu      sync.Mutex
	members []*member
	lastIP  int
}

// member holds what outlives a node's restarts: its host, data directory and clock.
type member struct {
	host   string
	dir    string
	clock  *clock.TestClock
	joiner bool

	latest atomic.Pointer[incarnation] // nil before the first start
}

// incarnation is one start of a node.
type incarnation struct {
	node   *node.Node
	kill   func() // idempotent
	cancel context.CancelFunc
	done   chan struct{} // closed when Run has returned
	err    error         // the result of Run; valid after done
}

func (m *member) running() bool {
	l := m.latest.Load()
	if l == nil {
		return false
	}
	select {
	case <-l.done:
		return false
	default:
		return true
	}
}

// New creates a cluster and starts its nodes. It must be called in a synctest bubble. The
// nodes are stopped and checked when the test ends.
func New(t testing.TB, cfg Config) *Cluster {
	t.Helper()
	cfg.Nodes = cmp.Or(cfg.Nodes, 3)
	cfg.Expect = cmp.Or(cfg.Expect, cfg.Nodes)
	if cfg.Log == nil && os.Getenv("MIW_TEST_LOG") != "" {
		var level slog.Level
		_ = level.UnmarshalText([]byte(os.Getenv("MIW_TEST_LOG")))
		cfg.Log = slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: level}))
	}
	c := &Cluster{t: t, cfg: cfg, dir: tempDir(t), Net: memnet.New(cfg.Seed)}
	t.Cleanup(c.end)
	for range cfg.Nodes {
		c.add(false)
	}
	if !cfg.Idle {
		for i := range cfg.Nodes {
			c.Start(i)
		}
	}
	return c
}

// tempDir returns a directory on an in-memory file system if there is one. The tests depend on
// the order of writes, not on their cost.
func tempDir(t testing.TB) string {
	const shm = "/dev/shm"
	if st, err := os.Stat(shm); err != nil || !st.IsDir() || runtime.GOOS == "windows" { // wine has it too
		return t.TempDir()
	}
	dir, err := os.MkdirTemp(shm, "miw-nodetest-")
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

func (c *Cluster) add(joiner bool) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	i := len(c.members)
	rate, offset := 1.0, time.Duration(0)
	if c.cfg.Clock != nil {
		rate, offset = c.cfg.Clock(i)
	}
	c.members = append(c.members, &member{
		host: fmt.Sprintf("n%d", i+1), dir: filepath.Join(c.dir, fmt.Sprintf("n%d", i+1)),
		clock: clock.NewTestClock(rate, offset), joiner: joiner,
	})
	return i
}

// Add starts a new node that joins the cluster, and returns its index.
func (c *Cluster) Add() int {
	c.t.Helper()
	i := c.add(true)
	c.Start(i)
	return i
}

// AddIdle is Add without starting the node.
func (c *Cluster) AddIdle() int { return c.add(true) }

func (c *Cluster) member(i int) *member {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.members[i]
}

// Len returns the number of nodes, running or not.
func (c *Cluster) Len() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.members)
}

// Node returns the latest start of node i, or nil if it was never started.
func (c *Cluster) Node(i int) *node.Node {
	if l := c.member(i).latest.Load(); l != nil {
		return l.node
	}
	return nil
}

// Host returns the network name of node i.
func (c *Cluster) Host(i int) string { return c.member(i).host }

// Dir returns the data directory of node i.
func (c *Cluster) Dir(i int) string { return c.member(i).dir }

// Clock returns the clock of node i.
func (c *Cluster) Clock(i int) *clock.TestClock { return c.member(i).clock }

// Running reports whether node i has been started and its Run has not returned.
func (c *Cluster) Running(i int) bool { return c.member(i).running() }

// Index returns the index of the node with the given ID, or -1.
func (c *Cluster) Index(id string) int {
	for i := range c.Len() {
		if n := c.Node(i); n != nil && n.ID() == id {
			return i
		}
	}
	return -1
}

// Config returns the configuration with which node i would be started.
func (c *Cluster) Config(i int) node.Config {
	m := c.member(i)
	host := c.Net.Host(m.host)
	cfg := node.Config{
		DataDir: m.dir, Bind: host.IP() + ":" + port, Insecure: true, Network: host, Logger: c.cfg.Log,
		Voters: c.cfg.Voters, Timing: c.cfg.Timing, Join: c.others(i),
		BootstrapGrantDelay: -1, // for ephemeral nodes too
	}
	if !m.joiner {
		cfg.BootstrapExpect = c.cfg.Expect
	}
	if c.cfg.Edit != nil {
		c.cfg.Edit(i, &cfg)
	}
	return cfg
}

// others returns the addresses of all nodes but i.
func (c *Cluster) others(i int) (addrs []string) {
	for j := range c.Len() {
		if j != i {
			addrs = append(addrs, c.Host(j)+":"+port)
		}
	}
	return addrs
}

// Start starts node i. It does not wait until the node is ready.
func (c *Cluster) Start(i int) {
	c.t.Helper()
	if err := c.TryStart(i); err != nil {
		c.t.Fatalf("start node %d: %v", i, err)
	}
}

// TryStart is like Start but returns an error instead of failing the test.
func (c *Cluster) TryStart(i int) error {
	m := c.member(i)
	if m.running() {
		return errors.New("the node is already running")
	}
	if m.latest.Load() != nil && !c.cfg.Unchecked {
		c.checkOverlaps(i) // of the previous start
	}
	cfg := c.Config(i)
	kill := make(chan struct{})
	hooks := failpoint.Hooks{Clock: m.clock, Kill: kill, KernelBoot: "kernel-of-" + m.host, JournalBytes: JournalBytes}
	if c.cfg.Seams != nil {
		c.cfg.Seams(i, &hooks)
	}
	internal := testhook.Of(&hooks)
	internal.ImplicitJoin = slices.Equal(cfg.Join, c.others(i))
	testhook.Attach(&hooks, internal)
	node.SetTestHooks(&cfg, hooks)
	n, err := node.New(cfg)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(context.Background())
	l := &incarnation{node: n, kill: sync.OnceFunc(func() { close(kill) }), cancel: cancel, done: make(chan struct{})}
	m.latest.Store(l)
	go func() {
		defer close(l.done)
		l.err = n.Run(ctx)
	}()
	return nil
}

// Crash stops node i as kill -9 would: nothing is handed over, and its peers are not notified.
// The data directory is kept.
func (c *Cluster) Crash(i int) {
	c.Kill(i)
	if l := c.member(i).latest.Load(); l != nil {
		<-l.done
		l.cancel()
	}
}

// Kill is like Crash but does not wait for Run to return, so the node's own goroutines may
// call it.
func (c *Cluster) Kill(i int) {
	m := c.member(i)
	c.Net.Crash(m.host)
	if l := m.latest.Load(); l != nil {
		l.kill()
	}
}

// Stop shuts node i down gracefully and returns the result of Run.
func (c *Cluster) Stop(i int) error {
	l := c.member(i).latest.Load()
	if l == nil {
		return nil
	}
	l.cancel()
	<-l.done
	return l.err
}

// Done returns a channel that is closed when Run of node i has returned. The node must have
// been started.
func (c *Cluster) Done(i int) <-chan struct{} { return c.member(i).latest.Load().done }

// Err waits for the latest Run of node i to return, and returns its result.
func (c *Cluster) Err(i int) error {
	l := c.member(i).latest.Load()
	<-l.done
	return l.err
}

// Restart crashes node i if it is running, and starts it again.
func (c *Cluster) Restart(i int) {
	c.t.Helper()
	c.Crash(i)
	c.Start(i)
}

// Wipe deletes the data directory of node i, which must not be running.
func (c *Cluster) Wipe(i int) {
	c.t.Helper()
	if c.Running(i) {
		c.t.Fatalf("wipe node %d: it is running", i)
	}
	if err := os.RemoveAll(c.Dir(i)); err != nil {
		c.t.Fatal(err)
	}
}

// Move gives the host of node i a new address. A running node must be restarted to use it.
func (c *Cluster) Move(i int) {
	c.mu.Lock()
	c.lastIP++
	ip := fmt.Sprintf("10.9.0.%d", c.lastIP)
	c.mu.Unlock()
	c.Net.SetAddr(c.Host(i), ip)
}

// Pause simulates SIGSTOP for node i: no traffic passes and the timers of its clock do not
// fire. Its goroutines keep running in the bubble.
func (c *Cluster) Pause(i int) {
	c.Net.Pause(c.Host(i))
	c.Clock(i).Freeze()
}

// Resume undoes Pause.
func (c *Cluster) Resume(i int) {
	c.Clock(i).Thaw()
	c.Net.Resume(c.Host(i))
}

// Isolate cuts node i off from all others.
func (c *Cluster) Isolate(i int) { c.Net.Isolate(c.Host(i)) }

// Rejoin undoes Isolate.
func (c *Cluster) Rejoin(i int) { c.Net.Rejoin(c.Host(i)) }

// Cut cuts the link between two nodes in both directions.
func (c *Cluster) Cut(i, j int) { c.Net.Cut(c.Host(i), c.Host(j)) }

// Heal undoes Cut.
func (c *Cluster) Heal(i, j int) { c.Net.Heal(c.Host(i), c.Host(j)) }
