package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/cmd/miwnode/internal/cmdutil"
	"github.com/miwnode/miwnode/internal/platform/localcluster"
)

// commandsOf returns the commands in sh block n, counted from 0, of a section of
// a page in docs/. It joins continued lines and removes comments.
func commandsOf(t *testing.T, page, section string, n int) (lines []string) {
	t.Helper()
	b, err := os.ReadFile("../../docs/" + page)
	if err != nil {
		t.Fatal(err)
	}
	_, text, _ := strings.Cut(string(b), "\n## "+section+"\n")
	text, _, _ = strings.Cut(text, "\n## ")
	blocks := strings.Split(text, "\n```sh\n")
	if n+1 >= len(blocks) {
		t.Fatalf("section %q of %s has %d sh blocks, want at least %d", section, page, len(blocks)-1, n+1)
	}
	text, _, _ = strings.Cut(blocks[n+1], "\n```\n")
	for line := range strings.Lines(strings.ReplaceAll(text, "\\\n", "")) {
		line, _, _ = strings.Cut(line, " #")
		if line = strings.TrimSpace(line); line != "" {
			lines = append(lines, line)
		}
	}
	return lines
}

// miwnodeArgs returns the arguments of a line that runs ./miwnode.
func miwnodeArgs(t *testing.T, line string) []string {
	t.Helper()
	words, _, err := cmdutil.ParseCommand(line)
	if err != nil || words[0] != "./miwnode" {
		t.Fatalf("%q is not a miwnode command: %v", line, err)
	}
	return words[1:]
}

// newManualCLI returns a cli whose directory has examples/, like the root of a clone.
func newManualCLI(t *testing.T) *cli {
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

// TestProcess_ManualGettingStarted runs the commands of docs/getting-started.md,
// with free ports in place of the page's.
func TestProcess_ManualGettingStarted(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("the guard needs Linux")
	}
	const page = "getting-started.md"
	c := newManualCLI(t)
	addrs, err := localcluster.FreeAddrs(3)
	if err != nil {
		t.Fatal(err)
	}
	ports := strings.NewReplacer("127.0.0.1:7401", addrs[0], "127.0.0.1:7402", addrs[1], "127.0.0.1:7403", addrs[2])
	var nodes []*nodeProcess
	for _, line := range commandsOf(t, page, "Start a cluster", 0) {
		args := miwnodeArgs(t, ports.Replace(line))
		dir := args[slices.Index(args, "--data-dir")+1]
		nodes = append(nodes, &nodeProcess{running: c.start(args...), cli: c, dir: c.path(dir), args: args})
	}
	for _, n := range nodes {
		n.ready()
	}
	ticker := func(except *nodeProcess) (found *nodeProcess) {
		eventually(t, "a node runs the singleton", func() bool {
			for _, n := range nodes {
				if n != except && strings.Contains(n.text(), "tick 1") {
					found = n
				}
			}
			return found != nil
		})
		return found
	}
	first := ticker(nil)
	first.signal(syscall.SIGINT)
	first.ends(0)
	ticker(first)
	first.again()
	first.ready()
	eventually(t, "n1 sees three instances", func() bool {
		var all api.Instances
		nodes[0].get("/v1/instances", &all)
		return len(all.Instances) == 3
	})

	shows := map[string][]string{
		"status":  {"n1", "quorum"},
		"members": {"n1", "n2", "n3"},
		"leases":  {"ticker"},
		"history": {"ticker"},
	}
	for _, line := range commandsOf(t, page, "Inspect the cluster", 0) {
		if v, ok := strings.CutPrefix(line, "export "); ok {
			c = c.with(v)
			continue
		}
		args := miwnodeArgs(t, line)
		c.run(args...).ends(0).shows(shows[args[0]]...)
		delete(shows, args[0])
	}
	for command := range shows {
		t.Errorf("the page does not run %s", command)
	}
	if _, err := exec.LookPath("curl"); err == nil {
		curl := exec.CommandContext(t.Context(), "sh", "-c", commandsOf(t, page, "Inspect the cluster", 1)[0])
		curl.Dir, curl.Env = c.dir, append(os.Environ(), "no_proxy=*")
		if out, err := curl.CombinedOutput(); err != nil || !strings.Contains(string(out), `"ticker"`) {
			t.Errorf("%s: %v\n%s", curl, err, out)
		}
	}

	execs := commandsOf(t, page, "Run a command under a lease", 0)
	tokenOf := func(p *running) (token uint64) {
		eventually(t, p.line+" prints its token", func() bool {
			if m := regexp.MustCompile(`(?m)^token (\d+)\n`).FindStringSubmatch(p.text()); m != nil {
				token, _ = strconv.ParseUint(m[1], 10, 64)
			}
			return token != 0
		})
		return token
	}
	holder := c.start(miwnodeArgs(t, execs[0])...)
	before := tokenOf(holder)
	waiter := c.start(miwnodeArgs(t, execs[1])...)
	holder.signal(syscall.SIGTERM)
	if after := tokenOf(waiter); after <= before {
		t.Errorf("the second command has token %d, the first had %d", after, before)
	}
	waiter.signal(syscall.SIGTERM)
	<-waiter.done
	for _, n := range nodes {
		n.signal(syscall.SIGTERM) // together, because one by one each waits for a leader
	}
}

// TestProcess_ManualWorkers runs the commands of docs/workers.md and checks their output.
func TestProcess_ManualWorkers(t *testing.T) {
	t.Parallel()
	c := newManualCLI(t)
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
	for _, line := range commandsOf(t, "workers.md", "Create and manage workers", 0) {
		if v, ok := strings.CutPrefix(line, "export "); ok {
			c = c.with(v)
			continue
		}
		args := miwnodeArgs(t, line)
		r := c.run(args...).ends(0)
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
	c.run("workers").ends(0).shows("No workers.")
}

// TestProcess_ManualGroups runs the commands of docs/groups.md and checks their output.
func TestProcess_ManualGroups(t *testing.T) {
	t.Parallel()
	const page, section = "groups.md", "Run a group of commands"
	for _, line := range commandsOf(t, page, section, 0) {
		if !strings.HasSuffix(line, " --group examples/shards.yaml") {
			t.Errorf("%q names no group", line)
		}
	}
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
	for _, line := range commandsOf(t, page, section, 1) {
		if v, ok := strings.CutPrefix(line, "export "); ok {
			c = c.with(v)
			continue
		}
		if strings.HasPrefix(line, "kill -9 ") {
			n2.signal(syscall.SIGKILL)
			<-n2.done
			killed = true
			even(6, "n1", "n3")
			continue
		}
		args := miwnodeArgs(t, line)
		r := c.run(args...).ends(0)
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
	if !killed {
		t.Error("no node was killed")
	}
	n2.again()
	eventually(t, "s01 returns to n2", func() bool { return n1.owners("shards")["s01"] == "n2" })
}
