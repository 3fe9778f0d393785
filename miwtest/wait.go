package miwtest

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/miwnode/miwnode/internal/testing/nodetest"
)

// DefaultWait is how long, in simulated time, a wait may take before it fails the test. It
// exceeds the longest takeover: an election, a TTL and a commit.
const DefaultWait = nodetest.DefaultWait

// Until waits until ok returns true, and fails the test if that takes longer than limit.
func (c *Cluster) Until(limit time.Duration, what string, ok func() bool) {
	c.t.Helper()
	c.inner.Until(limit, what, ok)
}

// Owner returns the node that currently runs the work of a key, or -1. For a lease from
// App.Acquire it is the node that holds the lease. The key of a workload is GROUP/WORKLOAD.
func (c *Cluster) Owner(key string) int { return c.runs.running(key) }

// WaitOwner waits until one of the given nodes, or any node if none is given, runs the work of
// the key, and returns that node.
func (c *Cluster) WaitOwner(key string, nodes ...int) int {
	c.t.Helper()
	what, owner := fmt.Sprintf("a run of %q", key), -1
	if len(nodes) > 0 {
		what += fmt.Sprint(" on node ", strings.Trim(fmt.Sprint(nodes), "[]"))
	}
	c.Until(DefaultWait, what, func() bool {
		owner = c.Owner(key)
		return owner >= 0 && (len(nodes) == 0 || slices.Contains(nodes, owner))
	})
	return owner
}

// WaitOwned waits until each of the keys is run by some node.
func (c *Cluster) WaitOwned(keys ...string) {
	c.t.Helper()
	for _, key := range keys {
		c.WaitOwner(key)
	}
}

// Keys returns the sorted keys whose work node i currently runs.
func (c *Cluster) Keys(i int) []string { return c.runs.keys(i) }

// WaitIdle waits until node i runs nothing.
func (c *Cluster) WaitIdle(i int) {
	c.t.Helper()
	c.Until(2*DefaultWait, fmt.Sprintf("no run on node %d", i), func() bool { return len(c.Keys(i)) == 0 })
}

// Runs returns the runs of a key so far, in start order.
func (c *Cluster) Runs(key string) []Span { return c.runs.list(key) }

// Leader returns the index of the raft leader, or -1.
func (c *Cluster) Leader() int { return c.inner.Leader() }

// WaitReady waits until the given nodes are ready. Without arguments it waits for all nodes
// that are running and not paused.
func (c *Cluster) WaitReady(nodes ...int) {
	c.t.Helper()
	if len(nodes) == 0 {
		for i := range c.Len() {
			if c.active(i) {
				nodes = append(nodes, i)
			}
		}
	}
	c.inner.WaitReady(nodes...)
}

// active reports whether node i is running and not paused.
func (c *Cluster) active(i int) bool {
	if !c.Running(i) {
		return false
	}
	paused, _ := c.Node(i).pauseState()
	return !paused
}
