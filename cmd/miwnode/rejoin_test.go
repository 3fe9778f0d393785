package main

import (
	"fmt"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/wire"
)

// startRivals runs three nodes alone, ends them with sig, and starts them again with a common
// join list. Each then has a cluster of its own.
func startRivals(t *testing.T, sig syscall.Signal, args ...string) (nodes []*nodeProcess) {
	t.Helper()
	if runtime.GOOS != "linux" {
		t.Skip("the guard needs Linux")
	}
	// A node that restarts without the secret cannot join.
	c := newCLI(t).with("MIW_SECRET=AQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyA=")
	addrs := clusterAddrs(t, 3)
	for i, addr := range addrs {
		name := fmt.Sprintf("n%d", i+1)
		n := c.startNode(name, append([]string{"--id", name, "--bind", addr, "--session-ttl", "3s"}, args...)...)
		n.signal(sig)
		<-n.done
		n.args = append(n.args, "--bootstrap-expect", "3", "--join", strings.Join(addrs, ","),
			"--singleton", `job=sh -c 'echo "runs with $MIW_TOKEN"; exec sleep 1000'`)
		nodes = append(nodes, n)
	}
	for _, n := range nodes {
		n.again()
	}
	return nodes
}

// tryStatus returns the zero value while the node is starting or restarting.
func (n *nodeProcess) tryStatus() (s wire.Status) {
	_, _ = n.client().Do(n.t.Context(), admin.Request{Method: "GET", Path: "/v1/status"}, &s)
	return s
}

// commands returns how many commands the node has started and not seen exit.
func (n *nodeProcess) commands() int {
	text := n.text()
	return strings.Count(text, "command started") - strings.Count(text, "command exited")
}

// awaitOneCluster waits until the processes, none of which may have exited, are the voters of
// one cluster that runs the singleton once.
func awaitOneCluster(t *testing.T, nodes []*nodeProcess) {
	t.Helper()
	eventually(t, "the nodes form one cluster", func() bool {
		cluster, commands := nodes[0].tryStatus().ClusterID, 0
		for _, n := range nodes {
			select {
			case <-n.done:
				t.Fatalf("%s has exited", id(n))
			default:
			}
			if s := n.tryStatus(); !s.Ready || s.ClusterID != cluster || s.Quorum.Alive != 3 {
				return false
			}
			commands += n.commands()
		}
		return commands == 1
	})
}

func TestProcess_PersistentRivalsRejoinOnCommand(t *testing.T) {
	t.Parallel()
	nodes := startRivals(t, syscall.SIGTERM)
	var winner *nodeProcess
	var losers []*nodeProcess
	eventually(t, "one node runs the singleton, and two have lost", func() bool {
		winner, losers = nil, nil
		for _, n := range nodes {
			switch s := n.tryStatus(); {
			case s.Ready && n.commands() == 1:
				winner = n
			case !s.Ready && strings.Contains(s.ReadyReason, "miwnode rejoin on this node") && n.commands() == 0:
				losers = append(losers, n)
			}
		}
		return winner != nil && len(losers) == 2
	})
	cluster := winner.status().ClusterID
	winner.commandLine.run("rejoin").ends(1).complains("wrong state")
	for _, n := range losers {
		n.commandLine.run("status").ends(69).complains("not ready", "run miwnode rejoin on this node")
		n.commandLine.run("rejoin").ends(0).shows(id(n) + " is restarting")
		n.says("restarting to join")
	}
	awaitOneCluster(t, nodes)
	if got := losers[0].status().ClusterID; got != cluster {
		t.Errorf("the nodes are in cluster %s, want the winner, %s", got, cluster)
	}
	losers[0].signal(syscall.SIGTERM)
	losers[0].ends(0)
}

func TestProcess_EphemeralRivalsRejoin(t *testing.T) {
	t.Parallel()
	awaitOneCluster(t, startRivals(t, syscall.SIGKILL, "--ephemeral", "--bootstrap-grant-delay=0s"))
}
