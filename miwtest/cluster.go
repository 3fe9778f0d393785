package miwtest

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/cancelcause"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/node"
	"github.com/miwnode/miwnode/transport/memnet"
)

const (
	// restartDelay is how long a process that exited by itself stays down.
	restartDelay = time.Second
	// leakTimeout is how long goroutines may take to return after the test.
	leakTimeout = time.Minute
	// convergeTimeout bounds the wait for equal revisions before the replicas are compared.
	convergeTimeout = 15 * time.Second
)

// Config describes a cluster. Zero fields mean their defaults.
type Config struct {
	// Nodes is the number of nodes; default 3. A single node cannot hand work over.
	Nodes int
	// Seed determines the network delays and the faults of Chaos; default 1.
	Seed uint64
	// Timing is the nodes' timing. The zero value gives the production defaults. Simulated
	// time is cheap, so there is no need to shorten them.
	Timing node.Timing
	// Edit changes the configuration of node i before each start.
	Edit func(i int, cfg *node.Config)
	// CrashHolds lets the cluster hold back a workload whose owners keep dying, as it does in
	// production. It is off by default, because a test that crashes owners looks like such a workload.
	CrashHolds bool
	// Start is the time at which the cluster starts, such as just before a nightly job. The default,
	// and the earliest, is midnight UTC on 1 January 2000. The nodes need a moment to become ready.
	Start time.Time
	// AppOptions are options of miwnode.New for each [Node.App]. Only Around and Route take effect.
	AppOptions []func(*miwnode.Config)
	// Log receives the nodes' logs. Nil discards them, unless MIW_TEST_LOG is set to debug,
	// info or warn.
	Log *slog.Logger
}

// Run calls f with a cluster whose nodes are ready, inside a testing/synctest bubble, where
// t.Run, t.Parallel and t.Deadline do not work. When f returns, Run checks the cluster and
// stops it. Options change the configuration:
//
//	miwtest.Run(t, test, func(c *miwtest.Config) { c.Nodes = 5 })
func Run(t *testing.T, f func(t *testing.T, c *Cluster), options ...func(*Config)) {
	t.Helper()
	cfg := Config{Nodes: 3, Seed: 1}
	for _, set := range options {
		set(&cfg)
	}
	synctest.Test(t, func(t *testing.T) {
		if !cfg.Start.IsZero() {
			advanceTo(t, cfg.Start)
		}
		f(t, newCluster(t, cfg))
	})
}

// latestStart leaves room before the year 2262, in which the runtime's clock overflows.
var latestStart = time.Date(2200, 1, 1, 0, 0, 0, 0, time.UTC)

// advanceTo sets the clock of a new bubble.
func advanceTo(t *testing.T, start time.Time) {
	t.Helper()
	if start.Before(time.Now()) || start.After(latestStart) {
		t.Fatalf("Config.Start is %v: it must be between %v and %v", start, time.Now().UTC(), latestStart)
	}
	time.Sleep(time.Until(start))
}

// Cluster is a set of nodes, indexed from 0, and the programs that run on them.
type Cluster struct {
	t       testing.TB
	inner   *nodetest.Cluster
	timing  node.Timing
	seed    uint64
	log     *slog.Logger
	created time.Time
	runs    *spanChecker
	works   *spanChecker
	journal journal

	appOptions []func(*miwnode.Config)

	mu       sync.Mutex
	nodes    []*Node // the latest start of each node
	programs []func(context.Context, *Node) error
	holders  map[uint64]tokenHolder // by token
	drained  map[int]bool
	over     bool
}

// tokenHolder is the process and session that were granted a token.
type tokenHolder struct {
	n       *Node
	session string
}

func newCluster(t *testing.T, cfg Config) *Cluster {
	t.Helper()
	c := &Cluster{
		t: t, timing: cfg.Timing.WithDefaults(), seed: cfg.Seed, log: cfg.Log, created: time.Now(), runs: newSpanChecker("run", false), works: newSpanChecker("operation", true),
		nodes: make([]*Node, cfg.Nodes), holders: map[uint64]tokenHolder{}, drained: map[int]bool{}, appOptions: cfg.AppOptions,
	}
	t.Cleanup(c.reportLeaks) // runs last
	c.inner = nodetest.New(t, nodetest.Config{
		Nodes: cfg.Nodes, Seed: cfg.Seed, Timing: cfg.Timing, Log: cfg.Log, Idle: true, Unchecked: true,
		Edit: func(i int, nc *node.Config) {
			nc.ServiceURL = "http://:" + servicePort
			if cfg.Edit != nil {
				cfg.Edit(i, nc)
			}
			if !cfg.CrashHolds {
				labels := map[string]string{fsm.CrashHoldLabel: "off"}
				maps.Copy(labels, nc.Labels)
				nc.Labels = labels
			}
		},
	})
	t.Cleanup(c.end)
	for i := range cfg.Nodes {
		c.Start(i)
	}
	c.WaitReady()
	return c
}

// Node returns the latest start of node i.
func (c *Cluster) Node(i int) *Node {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.nodes[i]
}

// Len returns the number of nodes, running or not.
func (c *Cluster) Len() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.nodes)
}

// Running reports whether the process of node i is alive. A paused process is alive.
func (c *Cluster) Running(i int) bool {
	n := c.Node(i)
	return n != nil && !n.isDead() && c.inner.Running(i)
}

// Elapsed returns the time since the cluster was created.
func (c *Cluster) Elapsed() time.Duration { return time.Since(c.created) }

// Net returns the simulated network, for setting delays and losses. Node i is on Host(i).
func (c *Cluster) Net() *memnet.Net { return c.inner.Net }

// Host returns the network name of node i.
func (c *Cluster) Host(i int) string { return c.inner.Host(i) }

// Deploy runs the program on every running node, and again whenever a node starts. The program
// stands for what main does once it has a node: it blocks until ctx is done, which happens
// when the node is stopped or crashes. A program that returns an error before that fails the
// test.
func (c *Cluster) Deploy(program func(ctx context.Context, n *Node) error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.programs = append(c.programs, program)
	for _, n := range c.nodes {
		if n != nil && !n.isDead() && n.ctx.Err() == nil {
			n.Go(func(ctx context.Context) error { return program(ctx, n) })
		}
	}
}

// boot starts node i and its programs.
func (c *Cluster) boot(i int) error {
	if err := c.inner.TryStart(i); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	boot := 1
	if old := c.nodes[i]; old != nil {
		boot = old.boot + 1
	}
	n := newNode(c, i, boot, c.inner.Node(i))
	c.nodes[i] = n
	delete(c.drained, i)
	for _, program := range c.programs {
		n.Go(func(ctx context.Context) error { return program(ctx, n) })
	}
	done := c.inner.Done(i)
	go func() {
		<-done
		if !n.isDead() && n.ctx.Err() == nil {
			c.t.Errorf("node %d stopped unexpectedly: %v", i, c.inner.Err(i))
		}
	}()
	c.notef("node %d starts, boot %d", i, boot)
	return nil
}

// kill stops a node as kill -9 does.
func (c *Cluster) kill(n *Node, cause error) {
	c.markDead(n, cause)
	if c.Node(n.index) == n {
		c.inner.Resume(n.index) // the host's clock outlives the process
		c.inner.Crash(n.index)
	}
}

// markDead disconnects a process, closes its spans and cancels its programs. The cancellation
// comes last, because a canceled program releases its leases.
func (c *Cluster) markDead(n *Node, cause error) {
	n.die()
	if c.Node(n.index) == n {
		c.inner.Net.Crash(c.inner.Host(n.index))
	}
	c.runs.kill(n, c.Elapsed())
	c.works.kill(n, c.Elapsed())
	n.cancel(cancelcause.Canceled(cause))
}

// exited handles a process that exits by itself, and restarts it as a supervisor would. It may
// be called from a goroutine of the node.
func (c *Cluster) exited(n *Node) {
	c.markDead(n, errCrashed)
	go func() {
		c.kill(n, errCrashed)
		time.Sleep(restartDelay)
		c.mu.Lock()
		again := !c.over && c.nodes[n.index] == n
		c.mu.Unlock()
		if again {
			if err := c.boot(n.index); err != nil {
				c.t.Errorf("restart node %d: %v", n.index, err)
			}
		}
	}()
}

func (c *Cluster) setHolder(token uint64, n *Node, session string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.holders[token] = tokenHolder{n, session}
}

// holder returns the process that was granted the token, or nil if it is not in this cluster.
func (c *Cluster) holder(token uint64) (n *Node, session string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	h := c.holders[token]
	return h.n, h.session
}

// end undoes the faults, checks the invariants and stops all processes.
func (c *Cluster) end() {
	c.mu.Lock()
	c.over = true
	c.mu.Unlock()
	c.undoFaults()
	if !c.t.Failed() && !c.journal.expects(Overlap) {
		c.converge()
		c.inner.Check()
	}
	for i := range c.Len() {
		if n := c.Node(i); n != nil {
			c.kill(n, errStopped)
		}
	}
	for _, k := range c.journal.missing() {
		c.t.Errorf("expected a violation of kind %q, none was seen", k)
	}
	if c.t.Failed() {
		c.t.Logf("seed %d; timeline since the cluster was created:\n%s", c.seed, c.journal.text())
	}
}

// converge waits until the replicas have the same revision. A timeout is not the fault of the
// code under test, so it is not an error.
func (c *Cluster) converge() {
	for end := time.Now().Add(convergeTimeout); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		revisions := map[uint64]bool{}
		for i := range c.Len() {
			if c.Running(i) {
				revisions[c.Node(i).View().Revision()] = true
			}
		}
		if len(revisions) <= 1 {
			return
		}
	}
}

// reportLeaks reports goroutines that outlive the test, before synctest panics because of
// them.
func (c *Cluster) reportLeaks() {
	var all []string
	for end := time.Now().Add(leakTimeout); ; time.Sleep(time.Second) {
		if all = bubbleStacks(); len(all) == 0 {
			return
		}
		if time.Now().After(end) {
			break
		}
	}
	const most = 5
	c.t.Errorf("%d goroutines are still running %v after all nodes stopped: goroutines that a program starts must return when its context is done. Stacks:\n%s",
		len(all), leakTimeout, indent(strings.Join(all[:min(most, len(all))], "\n\n")))
}

// bubbleStacks returns the stacks of the goroutines in this bubble, except those of the caller
// and of package testing.
func bubbleStacks() []string {
	buf := make([]byte, 1<<22)
	all := strings.Split(string(buf[:runtime.Stack(buf, true)]), "\n\n")
	mark := bubbleOf(all[0])
	return slices.DeleteFunc(all[1:], func(g string) bool {
		return mark == "" || bubbleOf(g) != mark || strings.Contains(g, "\ninternal/synctest.Run(") || strings.Contains(g, "\ntesting/synctest.testingSynctestTest(")
	})
}

// bubbleOf returns the bubble ID in a goroutine's stack dump, or "".
func bubbleOf(stack string) string {
	head, _, _ := strings.Cut(stack, "\n")
	_, rest, ok := strings.Cut(head, "synctest bubble ")
	if !ok {
		return ""
	}
	id, _, _ := strings.Cut(rest, "]")
	return id
}

func indent(text string) string {
	return "    " + strings.ReplaceAll(strings.TrimSpace(text), "\n", "\n    ")
}

func (c *Cluster) notef(format string, args ...any) {
	c.journal.note(c.Elapsed(), fmt.Sprintf(format, args...))
}

// report records violations and fails the test for each unexpected one.
func (c *Cluster) report(found ...Violation) {
	for _, v := range found {
		first, _, _ := strings.Cut(v.Text, "\n")
		c.journal.note(v.At, "VIOLATION "+first)
		if !c.journal.add(v) {
			c.t.Error(v.String())
		}
	}
}

// Expect declares that the test provokes violations of these kinds. They no longer fail the
// test, but the test fails if one of the kinds does not occur.
func (c *Cluster) Expect(kinds ...Kind) { c.journal.expect(kinds) }

// Violations returns the violations so far, in order.
func (c *Cluster) Violations() []Violation { return c.journal.violations() }
