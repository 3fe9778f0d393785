package node_test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/node"
)

// Starting and gossiping need some address of a name, not all of them.
func TestPartialLookup_IsEnoughToJoinAndGossip(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var bind string
		c := nodetest.New(t, nodetest.Config{Nodes: 1, Edit: func(i int, cfg *node.Config) {
			cfg.Network = partialWhile{cfg.Network, func() bool { return true }}
			if i == 0 {
				cfg.Join = nil
			} else {
				bind, cfg.Advertise = cfg.Bind, "partial.example:7400"
			}
		}})
		c.WaitReady()
		c.Add()
		c.Net.SetName("partial.example", strings.TrimSuffix(bind, ":7400"))
		c.WaitReady()
		c.Until(time.Minute, "both nodes gossip", func() bool {
			all := c.Node(0).Members()
			return len(all) == 2 && all[0].Gossip == "alive" && all[1].Gossip == "alive"
		})
	})
}
