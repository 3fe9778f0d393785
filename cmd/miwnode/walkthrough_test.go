package main

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// newExamplesCLI returns a commandLine whose directory has examples/, like the root of a clone.
func newExamplesCLI(t *testing.T) *commandLine {
	t.Helper()
	c := newCLI(t)
	examples, err := filepath.Abs("../../examples")
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(examples, c.path("examples")); err != nil {
		t.Fatal(err)
	}
	return c
}

// TestProcess_WorkerWalkthrough runs the common commands on the example workers, and checks their output.
func TestProcess_WorkerWalkthrough(t *testing.T) {
	t.Parallel()
	c := newExamplesCLI(t)
	nodes := c.startCluster(3)
	c = c.with("MIW_DATA_DIR=n1")
	c.run("worker", "create", "ticker", "--source", "examples/worker/ticker.sh", "--tag", "team=a", "--start", "--wait").ends(0).shows("ticker: running on node n")
	c.run("worker", "create", "module", "--source", "examples/worker/ticker.wasm", "--start", "--wait").ends(0).shows("module: running on node n")
	c.run("workers").ends(0).shows("ticker", "exec", "team=a", "module", "wasm", "running")
	c.run("worker", "show", "ticker").ends(0).shows("ticker.sh", "RAN ON", "worker.created", "worker.started")
	c.run("worker", "logs", "ticker", "--tail", "20").ends(0)
	c.run("worker", "reload", "ticker", "--wait").ends(0).shows("ticker: running")
	owner, _ := nodes[0].holder("workers/" + nodes[0].workerNamed("ticker").WorkerID)
	c.run("drain", owner, "--wait").ends(0).shows("drained in")
	c.run("undrain", owner).ends(0)
	c.run("worker", "stop", "ticker", "--wait").ends(0).shows("ticker: stopped")
	c.run("worker", "start", "ticker").ends(0).shows("ticker: running")
	c.run("worker", "delete", "ticker").ends(0).shows("ticker: deleted")
	c.run("worker", "delete", "module").ends(0).shows("module: deleted")
	logged := func(text string) bool {
		for _, n := range nodes {
			if strings.Contains(n.text(), text) {
				return true
			}
		}
		return false
	}
	for _, text := range []string{"began under token", "tick 1", "finishing"} {
		eventually(t, "a node has "+text+" in its log", func() bool { return logged(text) })
	}
	c.run("workers").ends(0).shows("No workers.")
}

// TestProcess_GroupWalkthrough runs the common commands on the example group, and checks their output.
func TestProcess_GroupWalkthrough(t *testing.T) {
	t.Parallel()
	shards, err := filepath.Abs("../../examples/shards.yaml")
	if err != nil {
		t.Fatal(err)
	}
	c := newCLI(t)
	nodes := c.startCluster(3, "--group", shards)
	n1, n2 := nodes[0], nodes[1]
	even := func(each int, who ...string) {
		t.Helper()
		eventually(t, "the workloads are spread evenly", func() bool {
			counts := spread(n1.owners("shards"))
			for _, n := range who {
				if counts[n] != each {
					return false
				}
			}
			return true
		})
	}
	even(4, "n1", "n2", "n3")
	c = c.with("MIW_DATA_DIR=n1")
	c.run("groups", "shards").ends(0).shows("sticky", "n1", "n2", "n3", "s01", "s12", "active")
	c.run("plan", "shards", "--without", "n3").ends(0).shows("n3 is gone", "4 workloads would move", "Nothing was changed")
	drain := c.run("drain", "n3", "--wait").ends(0)
	drain.shows(fourShardsMoved(drain.out))
	even(6, "n1", "n2")
	c.run("undrain", "n3").ends(0)
	even(4, "n1", "n2", "n3")
	c.run("why", "s01").ends(0).shows("shards/s01 is active: on n", "the assigner sticky leaves it with")
	c.run("pin", "s01", "--to", "n2", "--reason", "its cache is there").ends(0).shows("shards/s01: pinned to n2")
	eventually(t, "s01 runs on n2", func() bool { return n1.owners("shards")["s01"] == "n2" })
	c.run("pause", "s02", "--reason", "the database is being moved", "--expires-in", "1h").ends(0).shows("shards/s02: paused")
	c.run("resume", "s02").ends(0).shows("shards/s02: resumed")
	even(4, "n1", "n2", "n3")

	n2.signal(syscall.SIGKILL)
	<-n2.done
	even(6, "n1", "n3")
	c.run("history", "--limit", "20").ends(0).shows("shards/s01", "crashed", "LEASE GAP")
	c.run("why", "s01").ends(0).shows("it is pinned to n2 (", "its cache is there", "is not in the group: other instances may run it", "crashed")
	n2.again()
	eventually(t, "s01 returns to n2", func() bool { return n1.owners("shards")["s01"] == "n2" })
}
