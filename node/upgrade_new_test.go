package node_test

import (
	"fmt"
	"testing"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/node"
)

// Every test in this file runs in a bubble.

func TestNewCluster_PausesWhileAMemberIsDown(t *testing.T) {
	t.Parallel()
	bubble(t, "", nodetest.Config{}, func(t *testing.T, c *nodetest.Cluster) {
		c.WaitReady()
		leader := c.WaitLeader()
		c.Crash((leader + 1) % 3)
		wantVersion(t, c, fsm.Version)
		submit(t, c, leader, &fsm.PauseSingleton{Key: "mailer", Paused: true})
	})
}

// Three nodes bootstrap the cluster. The older one joins it, whether or not it is among them.
func TestNewCluster_StartsAtTheVersionOfTheOldestNodeFound(t *testing.T) {
	t.Parallel()
	for older, version := range []uint32{12, 14, 13, 14} {
		var v versions
		v.set(version, older)
		cfg := nodetest.Config{Nodes: 4, Expect: 3, Seams: v.from(12), Edit: func(i int, cfg *node.Config) { cfg.ID = fmt.Sprint("n", i) }}
		bubble(t, fmt.Sprint("node ", older), cfg, func(t *testing.T, c *nodetest.Cluster) {
			c.WaitReady()
			wantVersion(t, c, version)
			healthy(t, c, 0, 1, 2, 3)
		})
	}
}
