package main

import (
	"os"
	"strings"
	"syscall"
	"testing"
)

func (n *nodeProcess) failedWith(c *commandLine, key, text string) {
	c.t.Helper()
	c.run("events", "--since", "0", "--count", "1", "--type", "workload.failed", "--key", key, "--data-dir", n.dir).ends(0).shows(text)
}

func TestExec_StallTimeout(t *testing.T) {
	t.Parallel()
	tmp := t.TempDir()
	c := newCLI(t)
	n := c.startNode("miw-data", "--bind", "127.0.0.1:0")
	c = c.with("TMPDIR=" + tmp)
	busy := c.start("exec", "--key", "busy", "--stall-timeout", "2s", "--", "sh", "-c", `for i in $(seq 25); do touch "$MIW_HEARTBEAT_FILE"; sleep 0.1; done; exit 7`)
	for key, onTerm := range map[string]string{"deaf": "''", "polite": "'exit 0'"} {
		c.run("exec", "--key", key, "--stall-timeout", "200ms", "--", "sh", "-c", "trap "+onTerm+" TERM; sleep 1000 & wait").ends(75).says("stalled: no heartbeat for 200ms")
		n.failedWith(c, key, "stalled: no heartbeat for 200ms")
	}
	c.run("exec", "--key", "k", "--stall-timeout", "1ms", "--", "true").ends(2).complains("--stall-timeout", "at least 100ms")
	busy.ends(7)
	if left, _ := os.ReadDir(tmp); len(left) > 0 {
		t.Errorf("left behind: %v", left)
	}
}

func TestStart_StallTimeout(t *testing.T) {
	t.Parallel()
	c := newCLI(t)
	const groups = `
group: g
stall_timeout: 200ms
workloads:
  - {key: hung, run: sleep 1000}
  - {key: exempt, run: sleep 1000, stall_timeout: 0}
  - {key: busy, stall_timeout: 2s, run: [sh, -c, 'for i in $(seq 25); do touch "$MIW_HEARTBEAT_FILE"; sleep 0.1; done; echo "made $i steps"']}
---
group: h
workloads: [{key: hung, run: sleep 1000}]
`
	n := c.startNode("a", "--bind", "127.0.0.1:0", "--stall-timeout", "100ms", "--singleton", "s=sleep 1000", "--group", c.write("g.yaml", groups))
	n.failedWith(c, "s", "stalled: no heartbeat for 100ms")
	n.failedWith(c, "h/hung", "stalled: no heartbeat for 100ms")
	n.failedWith(c, "g/hung", "stalled: no heartbeat for 200ms")
	n.says("made 25 steps")
	c.write("g.yaml", strings.Replace(groups, "stall_timeout: 0", "stall_timeout: 30", 1))
	n.reload(`line 6: stall_timeout is \"30\": it must be a duration with a unit`)
	c.write("g.yaml", strings.Replace(groups, "stall_timeout: 0", "stall_timeout: 300ms", 1))
	n.reload("new command for [exempt]")
	n.failedWith(c, "g/exempt", "stalled: no heartbeat for 300ms")
}

func TestStart_LogsOneLineWhenACommandStartsOrStops(t *testing.T) {
	t.Parallel()
	c := newCLI(t)
	const again = `again=sh -c 'mkdir ran 2>/dev/null || { echo run $((1+1)); exec sleep 1000; }'`
	n := c.startNode("a", "--bind", "127.0.0.1:0", "--singleton", "s=sleep 1000", "--singleton", again, "--group", c.write("g.yaml", "{group: g, workloads: [{key: w, run: sleep 1000}]}"))
	n.says("run 2")
	eventually(t, "all commands run", func() bool { return strings.Count(n.text(), "command started") >= 3 })
	n.signal(syscall.SIGTERM)
	n.ends(0)
	for text, want := range map[string]int{" key=s ": 2, " key=g/w ": 2, "command started": 3, "command exited": 4} {
		if got := strings.Count(n.text(), text); got != want {
			t.Errorf("%d lines have %q, want %d", got, text, want)
		}
	}
}
