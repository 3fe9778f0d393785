package node_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/miwnode/miwnode/node"
	"github.com/miwnode/miwnode/node/nodetest"
)

// Every test in this file runs in a bubble.

func TestClusterName_KeepsServicesApart(t *testing.T) {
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
			wantText(t, c.Node(3).ReadyErr(), `its --cluster-name is "a", not "b"`)
			publish(c, "a", 0, 1, 2)
			publish(c, "b", 3, 4, 5)
			wantOneCluster(t, c, 0, 1, 2)
			if wantOneCluster(t, c, 3, 4, 5); c.Node(0).ClusterID() == c.Node(3).ClusterID() {
				t.Error("the services have merged")
			}
		})
	}
}

func TestClusterName_CanBeAddedAndChanged(t *testing.T) {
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
