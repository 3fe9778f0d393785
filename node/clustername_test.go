package node_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/node"
)

// Every test in this file runs in a bubble.

func TestClusterName_KeepsServicesApart(t *testing.T) {
	t.Parallel()
	cfg := nodetest.Config{Nodes: 6, Expect: 3, Idle: true, Unchecked: true, Edit: func(i int, cfg *node.Config) {
		name := []string{"a", "b"}[i/3]
		cfg.Join, cfg.ClusterName, cfg.Ephemeral = []string{name}, name, true
	}}
	for _, answer := range [][]int{{3, 4, 5}, {0, 1, 2}} {
		bubble(t, fmt.Sprint("b resolves to the nodes of a, and a to ", answer), cfg, func(t *testing.T, c *nodetest.Cluster) {
			publish(c, "a", answer...)
			publish(c, "b", 0, 1, 2)
			startAll(c, 0, 1, 2, 3, 4, 5)
			time.Sleep(time.Minute)
			wantText(t, c.Node(3).ReadyErr(), `different values of --cluster-name: "a" and "b"`)
			publish(c, "a", 0, 1, 2)
			publish(c, "b", 3, 4, 5)
			wantOneCluster(t, c, 0, 1, 2)
			if wantOneCluster(t, c, 3, 4, 5); c.Node(0).ClusterID() == c.Node(3).ClusterID() {
				t.Error("the services have merged")
			}
		})
	}
}

// Two StatefulSets have the same node IDs.
func TestClusterName_SameNodeIDs(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	cfg := nodetest.Config{Nodes: 6, Expect: 3, Idle: true, Unchecked: true, Edit: func(i int, cfg *node.Config) {
		name := []string{"a", "b"}[i/3]
		cfg.Join, cfg.ClusterName = []string{name}, name
		named(i%3, cfg)
	}}
	startBoth := func(t *testing.T, c *nodetest.Cluster) {
		publish(c, "a", 0, 1, 2)
		publish(c, "b", 3, 4, 5)
		startAll(c, 0, 1, 2)
		c.WaitReady(0, 1, 2)
		time.Sleep(time.Second) // b gets higher boot numbers
		startAll(c, 3, 4, 5)
		c.WaitReady(3, 4, 5)
	}
	for _, answer := range [][]int{{3}, {4, 5}} {
		bubble(t, fmt.Sprint("an empty node finds ", answer), cfg, func(t *testing.T, c *nodetest.Cluster) {
			startBoth(t, c)
			c.Crash(0)
			c.Wipe(0)
			publish(c, "a", answer...)
			c.Start(0)
			time.Sleep(30 * time.Second)
			publish(c, "a", 0, 1, 2)
			if c.WaitReady(0); c.Node(0).ClusterID() != c.Node(1).ClusterID() {
				t.Error("the node has not joined its cluster")
			}
		})
	}
	bubble(t, "clusters that list each other are not rivals", cfg, func(t *testing.T, c *nodetest.Cluster) {
		startBoth(t, c)
		publish(c, "a", 0, 1, 2, 3, 4, 5)
		publish(c, "b", 0, 1, 2, 3, 4, 5)
		time.Sleep(3 * time.Minute)
		c.WaitReady(0, 1, 2, 3, 4, 5)
		acquire(t, c, 0, "k")
		acquire(t, c, 3, "k")
	})
}

func TestClusterName_CanBeAddedAndChanged(t *testing.T) {
	t.Parallel()
	names := []string{"", "a", "a"}
	cfg := nodetest.Config{Edit: func(i int, cfg *node.Config) { cfg.ClusterName = names[i] }}
	bubble(t, "members stay together", cfg, func(t *testing.T, c *nodetest.Cluster) {
		wantOneCluster(t, c, 0, 1, 2)
		stopAll(t, c, 0, 1, 2)
		names = []string{"x", "y", "z"}
		for i := range names {
			c.Move(i)
		}
		startAll(c, 0, 1, 2)
		wantOneCluster(t, c, 0, 1, 2)
	})
}
