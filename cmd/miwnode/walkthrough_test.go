package main

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/cmdutil"
)

// splitArgs splits a command line as a shell does.
func splitArgs(t *testing.T, line string) []string {
	t.Helper()
	words, _, err := cmdutil.ParseCommand(line)
	if err != nil {
		t.Fatalf("%q: %v", line, err)
	}
	return words
}

// newExamplesCLI returns a cli whose directory has examples/, like the root of a clone.
func newExamplesCLI(t *testing.T) *cli {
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
	shows := map[string][]string{
		"worker create ticker": {"ticker: running on node n"},
		"worker create module": {"module: running on node n"},
		"workers":              {"ticker", "exec", "team=a", "module", "wasm", "running"},
		"worker show ticker":   {"ticker.sh", "RAN ON", "worker.created", "worker.started"},
		"worker reload ticker": {"ticker: running"},
		"drain n1":             {"drained in"},
		"worker stop ticker":   {"ticker: stopped"},
		"worker start ticker":  {"ticker: running"},
		"worker delete ticker": {"ticker: deleted"},
		"worker delete module": {"module: deleted"},
	}
	ran := 0
	for _, line := range []string{
		"worker create ticker --source examples/worker/ticker.sh --tag team=a --start --wait",
		"worker create module --source examples/worker/ticker.wasm --start --wait",
		"workers",
		"worker show ticker",
		"worker logs ticker --tail 20",
		"worker reload ticker --wait",
		"drain n1 --wait",
		"undrain n1",
		"worker stop ticker --wait",
		"worker start ticker",
		"worker delete ticker",
		"worker delete module",
	} {
		args := splitArgs(t, line)
		r := c.with("MIW_DATA_DIR=n1").run(args...).ends(0)
		for prefix, texts := range shows {
			if strings.HasPrefix(strings.Join(args, " ")+" ", prefix+" ") {
				r.shows(texts...)
				ran++
			}
		}
	}
	if ran < len(shows) {
		t.Errorf("checked the output of %d commands, want %d", ran, len(shows))
	}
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
	c.with("MIW_DATA_DIR=n1").run("workers").ends(0).shows("No workers.")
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
	killed := false
	for _, line := range []string{
		"groups shards",
		"plan shards --without n3",
		"drain n3 --wait",
		"undrain n3",
		"why s01",
		`pin s01 --to n2 --reason "its cache is there"`,
		`pause s02 --reason "the database is being moved" --expires-in 1h`,
		"resume s02",
		"kill n2",
		"history --limit 20",
		"why s01",
	} {
		if line == "kill n2" {
			n2.signal(syscall.SIGKILL)
			<-n2.done
			killed = true
			even(6, "n1", "n3")
			continue
		}
		args := splitArgs(t, line)
		r := c.with("MIW_DATA_DIR=n1").run(args...).ends(0)
		switch args[0] {
		case "groups":
			r.shows("sticky", "n1", "n2", "n3", "s01", "s12", "active")
		case "plan":
			r.shows("n3 is gone", "4 workloads would move", "Nothing was changed")
		case "drain":
			r.shows(fourShardsMoved(r.out))
			even(6, "n1", "n2")
		case "undrain":
			even(4, "n1", "n2", "n3")
		case "why":
			if killed {
				r.shows("it is pinned to n2 (", "its cache is there", "is not in the group: other instances may run it", "crashed")
			} else {
				r.shows("shards/s01 is active: on n", "the assigner sticky leaves it with")
			}
		case "pin":
			r.shows("shards/s01: pinned to n2")
			eventually(t, "s01 runs on n2", func() bool { return n1.owners("shards")["s01"] == "n2" })
		case "pause":
			r.shows("shards/s02: paused")
		case "resume":
			r.shows("shards/s02: resumed")
			even(4, "n1", "n2", "n3")
		case "history":
			r.shows("shards/s01", "crashed", "LEASE GAP")
		default:
			t.Errorf("no check for the output of %q", line)
		}
	}
	n2.again()
	eventually(t, "s01 returns to n2", func() bool { return n1.owners("shards")["s01"] == "n2" })
}
