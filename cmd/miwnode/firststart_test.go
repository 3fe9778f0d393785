package main

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/internal/platform/sysproc"
	"github.com/miwnode/miwnode/internal/testing/soak"
	"github.com/miwnode/miwnode/internal/wire"
)

// Twelve nodes that expect three contain four disjoint bootstrap sets. Started at once, they
// must still form one cluster. The test is not parallel, because it keeps every core busy.
func TestProcess_SimultaneousFirstStarts(t *testing.T) {
	rounds := 2
	if soak.Enabled() {
		rounds = 200
	}
	for round := range rounds {
		mode, args := "persistent", []string{"--bootstrap-expect", "3"}
		if round%2 == 1 {
			mode, args = "ephemeral", append(args, "--ephemeral", "--bootstrap-grant-delay=0s")
		}
		t.Run(fmt.Sprintf("%d %s", round+1, mode), func(t *testing.T) {
			c := newCLI(t)
			addrs := clusterAddrs(t, 12)
			for _, addr := range addrs {
				args = append(args, "--join", addr)
			}
			// In a random order, the lowest ID that a node sees changes as the others appear.
			var nodes []*nodeProcess
			for _, i := range rand.Perm(len(addrs)) {
				id := fmt.Sprintf("n%02d", i+1)
				n := c.launchNode(id, append([]string{"--id", id, "--bind", addrs[i]}, args...)...)
				defer killWithGuard(n) // if the round fails early
				nodes = append(nodes, n)
			}

			clusters := map[string][]string{}
			for _, n := range nodes {
				n.ready()
				var s wire.Status
				n.get("/v1/status", &s)
				clusters[s.ClusterID] = append(clusters[s.ClusterID], id(n))
			}
			for _, n := range nodes {
				killWithGuard(n)
			}
			bootstraps := 0
			for _, n := range nodes {
				<-n.read
				bootstraps += strings.Count(n.text(), "cluster bootstrapped")
			}
			if len(clusters) != 1 || clusters[""] != nil {
				t.Errorf("the nodes by cluster ID are %v, want one cluster", clusters)
			}
			if bootstraps != 1 {
				t.Errorf("%d log lines report a bootstrap, want 1", bootstraps)
			}
		})
	}
}

// killWithGuard kills a node and, on Linux, its guard, which would otherwise try for a session
// TTL to reach a cluster that is gone.
func killWithGuard(n *nodeProcess) {
	select {
	case <-n.done:
		return
	default:
	}
	guards := guardsOf(n.cmd.Process.Pid)
	_ = n.cmd.Process.Kill() // first, or it would replace the guard
	for _, pid := range guards {
		sysproc.Kill(pid)
	}
	<-n.done
}
