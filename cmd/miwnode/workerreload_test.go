package main

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/lookup"
	"github.com/miwnode/miwnode/internal/wire"
)

// pipe runs a command that must succeed, with text as its standard input.
func (c *commandLine) pipe(text string, args ...string) {
	c.t.Helper()
	cmd := c.command(c.t.Context(), args...)
	cmd.Stdin = strings.NewReader(text)
	if out, err := cmd.CombinedOutput(); err != nil {
		c.t.Fatalf("%v: %v\n%s", args, err, out)
	}
}

func (n *nodeProcess) wantStateVersion(want uint32) {
	n.t.Helper()
	var s wire.Status
	if n.get("/v1/status", &s); s.Version != want {
		n.t.Fatalf("the state version is %d, want %d", s.Version, want)
	}
}

// A worker is created, fails, is diagnosed, changed, rolled back and deleted, each through a node
// that does not run it. Its node crashes in between. No two runs overlap, and each continues from
// the checkpoint of the last.
func TestProcess_WorkerLifecycle(t *testing.T) {
	t.Parallel()
	c := newCLI(t)
	nodes := c.startCluster(3)
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	c.write("pids", "")
	// A run takes longer to stop than --wait watches.
	code := func(version, body string) string {
		return fmt.Sprintf(`#!/bin/sh
cd %s
for p in $(cat pids); do kill -0 $p 2>/dev/null && echo $p >> overlaps; done
echo $$ >> pids
%s
test -n "$TABLE" || { echo 'TABLE is not set' >&2; exit 1; }
trap 'sleep 3; exit 0' TERM
export MIW_TEST_MAIN=1
at=$(%[3]s checkpoint get)
echo ${at}x | %[3]s checkpoint set
echo %s,$TABLE,$1,$at >> runs
while :; do sleep 0.05; done
`, c.dir, body, self, version)
	}
	var want []string
	owner, other := nodes[0], nodes[1]
	runs := func(run string) {
		t.Helper()
		want = append(want, run)
		eventually(t, run, func() bool { return len(c.pids("runs")) >= len(want) })
		if got := c.pids("runs"); !slices.Equal(got, want) {
			t.Fatalf("runs %q, want %q", got, want)
		}
		node := other.workerNamed("job").NodeID
		i := slices.IndexFunc(nodes, func(n *nodeProcess) bool { return id(n) == node })
		owner, other = nodes[i], nodes[(i+1)%len(nodes)]
	}

	other.commandLine.pipe(code("v1", ""), "worker", "create", "job", "--source", "-", "--restart", "never", "--start")
	eventually(t, "it has failed", func() bool { return other.workerNamed("job").State == "failed" })
	for _, n := range nodes {
		n.workerNamed("job") // a linearizable read
		n.commandLine.run("worker", "logs", "job").ends(0).shows("TABLE is not set")
	}
	other.commandLine.run("worker", "reload", "job", "--env", "TABLE=orders", "--restart", "always", "--wait").ends(0)
	runs("v1,orders,,")
	if r := other.commandLine.run("worker", "reload", "job", "--source", c.write("v2", code("v2", "")), "--arg", "fast", "--wait").ends(0); r.errOut != "" {
		t.Errorf("the second change printed %q", r.errOut)
	}
	runs("v2,orders,fast,x")

	owner.signal(syscall.SIGKILL)
	<-owner.done
	nodes = slices.DeleteFunc(nodes, func(n *nodeProcess) bool { return n == owner })
	runs("v2,orders,fast,xx")

	other.commandLine.run("worker", "reload", "job", "--source", c.write("v3", code("v3", "fi")), "--wait").ends(1).says("its run failed", "yntax error")
	other.commandLine.run("worker", "rollback", "job", "--wait").ends(0).shows("job: running on node")
	runs("v2,orders,fast,xxx")

	key := lookup.WorkerKey(other.workerNamed("job"))
	other.commandLine.run("worker", "delete", "job").ends(0)
	eventually(t, "its run has ended", func() bool { node, _ := other.holder(key); return node == "" })
	if pids := c.pids("overlaps"); len(pids) > 0 {
		t.Errorf("the processes %v were running when another run began", pids)
	}
}

func TestWorkerReload_Flags(t *testing.T) {
	n := newCLI(t).startNode("a", "--bind", "127.0.0.1:0")
	c := n.commandLine
	c.run("worker", "create", "w", "--source", c.script("w", "pids"), "--arg=x", "--env", "A=1", "--env", "B=1", "--config", "1", "--wait").ends(0)
	for flags, want := range map[string]string{
		"--arg=y --no-args": "together", "--env=A": "k=v", "--env=MIW_KEY=x": "reserved", "--env=A=2 --unset-env=A": "both set and unset",
		"--config=": "empty", "--restart=": "empty", "--config={": "not valid JSON", "--restart=often": "on_failure, always or never", "--source=-": "standard input is empty",
	} {
		c.run(append([]string{"worker", "reload", "w"}, strings.Fields(flags)...)...).ends(2).complains(want)
	}
	c.run("worker", "reload", "w", "--env=A=2", "--etag=1").ends(1).complains("etag")
	for want, flags := range map[string][]string{
		"takes one name": {"--unset-env=A,B"}, "repeat it": {"--unset-env=A B"}, `"export A", not "A"`: {"--env=export A=3"}, `"A ", not "A"`: {"--env=A =3"},
		"--source is empty": {"--source=", "--env=A=2"}, "at most 1000 levels": {"--config=" + strings.Repeat("[", 20_000) + strings.Repeat("]", 20_000)},
	} {
		c.run(append([]string{"worker", "reload", "w"}, flags...)...).ends(2).complains(want)
	}
	c.run("worker", "reload", "w", "--unset-env=C", "--env=A=2,B=2", "--sha256=", "--wait").ends(0).
		says(`--unset-env "C" has no effect`, `"B" is not changed`, "not checked against a digest")
	c.run("worker", "create", "x", "--source", "w", "--env=export A=3", "--wait").ends(0).says(`"export A", not "A"`)
	c.run("worker", "reload", "x", "--unset-env=export A").ends(0)
	c.run("worker", "reload", "w", "--no-args", "--unset-env=A", "--config=null", "--wait").ends(0).shows("w: stopped")
	if w := n.workerNamed("w"); fmt.Sprint(w.Args, w.Env, len(w.Config)) != "[] map[B:1] 0" {
		t.Errorf("got %+v", w)
	}

	c.run("worker", "start", "w").ends(0)
	c.run("pause", "w").ends(0)
	c.run("worker", "reload", "w", "--wait").ends(0).shows("paused")

	c.pipe("\x00asm\x01\x00\x00\x00", "worker", "create", "module", "--source", "-")
	if got := n.workerNamed("module").Runtime; got != "wasm" {
		t.Errorf("the runtime is %q", got)
	}
}

func TestWorkerRollback_AfterAFailedLoad(t *testing.T) {
	c := newCLI(t).startNode("a", "--bind", "127.0.0.1:0").commandLine
	c.run("worker", "create", "w", "--source", c.script("w", "pids"), "--wait").ends(0)
	c.run("worker", "reload", "w", "--source", c.write("text", "no program"), "--wait").ends(1).complains("not_executable", "worker rollback")
	if r := c.run("worker", "rollback", "w").ends(0); strings.Contains(r.out, "not_executable") {
		t.Errorf("the rollback printed the error that it undoes: %s", r.out)
	}
}
