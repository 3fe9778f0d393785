package main

import (
	"bufio"
	"cmp"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/internal/platform/sysproc"
	"github.com/miwnode/miwnode/internal/wire"
)

// owners returns the node or name that owns each workload of a group, or "" if the
// workload has no owner or is being transferred.
func (n *nodeProcess) owners(group string) map[string]string {
	n.t.Helper()
	var g wire.Group
	n.get("/v1/groups/"+group, &g)
	owners := map[string]string{}
	for _, w := range g.Workloads {
		if owners[w.Key] = ""; w.Status == "active" {
			owners[w.Key] = cmp.Or(w.Name, w.NodeID)
		}
	}
	return owners
}

// spread counts workloads by owner.
func spread(owners map[string]string) map[string]int {
	counts := map[string]int{}
	for _, o := range owners {
		counts[o]++
	}
	return counts
}

// A single node runs all commands of a group with the right environment, and stops them.
func TestStart_Group(t *testing.T) {
	c := newCLI(t)
	file := c.write("g.yaml", `
group: g
workloads:
  - key: quick
    run: ["sh", "-c", "echo \"quick $MIW_KEY $MIW_TOKEN $MIW_ADDR\""]
  - key: polite
    run: ["sh", "-c", "trap 'echo polite ends; exit 0' TERM; echo polite began; while :; do sleep 0.05; done"]
  - key: broken
    run: ["sh", "-c", "echo broken ran; exit 3"]
`)
	n := c.startNode("a", "--bind", "127.0.0.1:0", "--group", file, "--renew-interval", "500ms")
	c = n.commandLine
	n.says(`msg="polite began"`)
	n.says(`msg="broken ran"`)
	n.says("quick g/quick ")
	n.says(" " + n.dir + "/" + api.SocketName)
	eventually(t, "a failure is shown", func() bool {
		return strings.Contains(c.run("groups", "g").ends(0).out, "sh: exited, code 3")
	})
	c.run("why", "broken").ends(0).shows("it failed", "code 3")
	c.run("pause", "polite", "--reason", "noisy").ends(0)
	n.says(`msg="polite ends"`)
	eventually(t, "it is paused", func() bool {
		return strings.Contains(c.run("why", "polite").ends(0).out, "g/polite is paused: no owner.")
	})
	if out := c.run("history", "--key", "g/polite").ends(0).out; !strings.HasSuffix(strings.Join(strings.Fields(out), " "), "paused - - - noisy") {
		t.Errorf("the history of what was paused:\n%s", out)
	}
	c.run("resume", "polite").ends(0)
	eventually(t, "it runs again", func() bool { return strings.Count(n.text(), `msg="polite began"`) == 2 })
	n.signal(syscall.SIGTERM)
	n.ends(0)
	if got := strings.Count(n.text(), `msg="polite ends"`); got != 2 {
		t.Errorf("polite ended %d times, want 2", got)
	}
}

// An operator inspects and steers twelve workloads on three nodes.
func TestProcess_Group(t *testing.T) {
	t.Parallel()
	c := newCLI(t)
	shards, err := filepath.Abs("../../examples/shards.yaml")
	if err != nil {
		t.Fatal(err)
	}
	nodes := c.startCluster(3, "--group", shards, "--session-ttl", "5s", "--renew-interval", "500ms")
	n1, n2, n3 := nodes[0], nodes[1], nodes[2]
	c = n1.commandLine
	even := func(want map[string]int, what string) map[string]string {
		t.Helper()
		var owners map[string]string
		eventually(t, what, func() bool {
			owners = n1.owners("shards")
			return fmt.Sprint(spread(owners)) == fmt.Sprint(want)
		})
		return owners
	}
	n1.says("runs shards/s") // so the group exists
	before := even(map[string]int{"n1": 4, "n2": 4, "n3": 4}, "each has four")
	for _, n := range nodes {
		n.says("runs shards/s")
		other := n.commandLine.in(t).run("groups", "shards").ends(0) // the same from any node
		other.shows("s01", "s12", "n1", "n2", "n3", "active")
	}
	c.run("groups").ends(0).shows("shards", "sticky", "12")

	t.Run("drain", func(t *testing.T) {
		c := c.in(t)
		c.run("plan", "shards", "--without", "n3").ends(0).shows("n3", "4 workloads would move", "is gone", "Nothing was changed")
		r := c.run("drain", "n3", "--reason", "deploy", "--wait").ends(0)
		r.shows("shards/", fourShardsMoved(r.out))
		after := even(map[string]int{"n1": 6, "n2": 6}, "two have six")
		for key, owner := range before {
			if owner != "n3" && after[key] != owner {
				t.Errorf("%s moved from %s to %s, and only n3 was drained", key, owner, after[key])
			}
		}
		c.run("undrain", "n3").ends(0)
		before = even(map[string]int{"n1": 4, "n2": 4, "n3": 4}, "each has four again")
	})
	t.Run("why, pin, move, pause", func(t *testing.T) {
		c := c.in(t)
		key := keyOf(before, "n1")
		c.run("why", key).ends(0).shows("shards/"+key+" is active", "with token", "MEMBER", "ELIGIBLE")
		c.run("pin", key, "--to", "n2", "--reason", "cache").ends(0).shows("pinned")
		eventually(t, "it is where it is pinned", func() bool { return n1.owners("shards")[key] == "n2" })
		c.run("why", key).ends(0).shows("pinned", "cache")
		c.run("groups", "shards").ends(0).shows("pinned to n2: cache (")
		c.run("unpin", key).ends(0)

		key = keyOf(n1.owners("shards"), "n3")
		requested := time.Now()
		c.run("move", "shards/"+key, "--to", "n1", "--reason", "slow").ends(0).shows("moving to")
		eventually(t, "it has moved", func() bool {
			var g wire.Group
			n1.get("/v1/groups/shards", &g)
			return slices.ContainsFunc(g.Workloads, func(w wire.GroupWorkload) bool {
				// A rebalance may already have taken it from n1 again.
				last := w.LastOwner
				return w.Key == key && last != nil && last.EndedAt.After(requested) && (last.NodeID == "n3" || last.NodeID == "n1")
			})
		})
		c.run("pause", key, "--reason", "noisy").ends(0)
		eventually(t, "it is paused", func() bool {
			return strings.Contains(c.run("why", key).ends(0).out, "is paused: no owner")
		})
		c.run("resume", key).ends(0)
		eventually(t, "it runs again", func() bool { return n1.owners("shards")[key] != "" })
	})
	t.Run("a crash", func(t *testing.T) {
		even(map[string]int{"n1": 4, "n2": 4, "n3": 4}, "each has four")
		n2.signal(syscall.SIGKILL)
		<-n2.done
		began := time.Now()
		even(map[string]int{"n1": 6, "n3": 6}, "two have all")
		t.Logf("all run elsewhere %v after the crash", time.Since(began).Round(time.Millisecond))
		c.in(t).run("history", "--limit", "40").ends(0).shows("shards/s", "crashed", "LEASE GAP")
	})
	n3.signal(syscall.SIGTERM)
	n3.ends(0)
}

// fourShardsMoved returns the expected summary in the drain report of a node with four shards.
// Any node may also hold the planner's lease.
func fourShardsMoved(report string) string {
	leases := 4 + strings.Count(report, "miw/group/shards/planner")
	return fmt.Sprintf("%d of %[1]d leases moved, longest gap between leases", leases)
}

// keyOf returns a workload of the owner.
func keyOf(owners map[string]string, owner string) string {
	for _, key := range slices.Sorted(maps.Keys(owners)) {
		if owners[key] == owner {
			return key
		}
	}
	return ""
}

// member runs the Python example.
func (c *commandLine) member(python string, n *nodeProcess, out *os.File) *exec.Cmd {
	c.t.Helper()
	script, err := filepath.Abs("../../examples/python/member.py")
	if err != nil {
		c.t.Fatal(err)
	}
	cmd := exec.Command(python, script, "py")
	cmd.Env = append(os.Environ(), "MIW_ADDR="+filepath.Join(n.dir, api.SocketName))
	cmd.Stdout, cmd.Stderr = out, os.Stderr
	if err := cmd.Start(); err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() {
		_ = cmd.Process.Kill() // it may have exited already
		_ = cmd.Wait()
	})
	return cmd
}

// With the Python example, HTTP members share a group, none works past the validity of its
// session, and no workload runs twice.
func TestExample_Python(t *testing.T) {
	python, err := exec.LookPath("python3")
	if err != nil {
		t.Skip("no python3 here: ", err)
	}
	if err := exec.Command(python, "-c", "import time; time.clock_gettime(time.CLOCK_BOOTTIME)").Run(); err != nil {
		t.Skip("this python3 has no CLOCK_BOOTTIME: ", err)
	}
	c := newCLI(t)
	n := c.startNode("a", "--bind", "127.0.0.1:0")
	n.putGroup("py", "balanced", "a", "b", "c", "d")
	var files []*os.File
	for i := range 2 {
		f, err := os.Create(c.path(fmt.Sprintf("out%d", i)))
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		files = append(files, f)
	}
	owners := func(want map[string]int, what string) {
		t.Helper()
		eventually(t, what, func() bool { return fmt.Sprint(spread(n.owners("py"))) == fmt.Sprint(want) })
	}
	name := func(cmd *exec.Cmd) string { return fmt.Sprintf("python-%d", cmd.Process.Pid) }

	first := c.member(python, n, files[0])
	owners(map[string]int{name(first): 4}, "one has all")
	second := c.member(python, n, files[1])
	owners(map[string]int{name(first): 2, name(second): 2}, "two share")
	n.commandLine.run("groups", "py").ends(0).shows(name(first), name(second), "all", "active")

	// A member that is suspended and resumed much later has stopped working in time.
	if err := first.Process.Signal(sysproc.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	owners(map[string]int{name(second): 4}, "the other has all")
	if err := first.Process.Signal(sysproc.SIGCONT); err != nil {
		t.Fatal(err)
	}
	_ = first.Wait()

	// A member that is asked to stop leaves immediately.
	if err := second.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	if err := second.Wait(); err != nil {
		t.Errorf("the example ended with %v", err)
	}
	owners(map[string]int{"": 4}, "nobody is left")
	checkSteps(t, files)
}

// The example stays short enough to read before running it.
func TestExample_PythonIsShort(t *testing.T) {
	b, err := os.ReadFile("../../examples/python/member.py")
	if err != nil {
		t.Fatal(err)
	}
	if n := strings.Count(string(b), "\n"); n > 40 {
		t.Errorf("the example has %d lines, want at most 40", n)
	}
}

// checkSteps checks, on the shared clock, that no step follows a step with a larger token.
func checkSteps(t *testing.T, files []*os.File) {
	t.Helper()
	type step struct {
		token uint64
		at    float64
	}
	steps := map[string][]step{} // by workload
	for _, f := range files {
		b, err := os.ReadFile(f.Name())
		if err != nil {
			t.Fatal(err)
		}
		for lines := bufio.NewScanner(strings.NewReader(string(b))); lines.Scan(); {
			word := strings.Fields(lines.Text())
			if len(word) != 4 || word[0] != "runs" {
				t.Fatalf("the example says %q", lines.Text())
			}
			token, err := strconv.ParseUint(word[2], 10, 64)
			at, err2 := strconv.ParseFloat(word[3], 64)
			if err != nil || err2 != nil {
				t.Fatalf("the example says %q", lines.Text())
			}
			steps[word[1]] = append(steps[word[1]], step{token, at})
		}
	}
	if len(steps) != 4 {
		t.Errorf("%d workloads ran, want 4", len(steps))
	}
	for workload, all := range steps {
		slices.SortFunc(all, func(a, b step) int {
			if a.at < b.at {
				return -1
			}
			return 1
		})
		for i := 1; i < len(all); i++ {
			if all[i].token < all[i-1].token {
				t.Errorf("%s: a step under token %d at %.3f, after one under %d", workload, all[i].token, all[i].at, all[i-1].token)
			}
		}
	}
}
