package main

import (
	"strings"
	"testing"
)

func TestWorkerLogs(t *testing.T) {
	n := newCLI(t).startNode("a", "--bind", "127.0.0.1:0")
	c := n.commandLine
	c.write("w.sh", "#!/bin/sh\necho first >&2\nprintf '\\033[2J\\302\\233\\377\\r\\tlast' >&2\nexit 1\n")
	c.run("worker", "create", "w", "--source", "w.sh", "--restart", "never", "--wait").ends(0)
	c.run("worker", "logs", "w").ends(0).complains("no recent output")
	c.run("worker", "logs", "w", "-o", "json").ends(0).shows(`"lines":[],"missing":[]`)
	c.run("worker", "start", "w").ends(0)
	n.says("worker failed")
	c.run("worker", "logs", "w").ends(0).shows("stderr  first\n", `stderr  \x1b[2J\u009b`+"\uFFFD"+`\r    last`, "run     ended after", "failed: command exited with code 1\n")
	r := c.run("worker", "logs", "w", "--tail", "2", "-o", "json").ends(0).shows(`"stream":"stderr","text":"\u001b[2J\u009b`)
	if strings.Contains(r.out, "first") {
		t.Errorf("--tail 2 printed %s", r.out)
	}
	c.run("worker", "logs", "w", "--tail", "0").ends(2).complains("--tail is 0")
	c.run("worker", "logs", "other").ends(1).complains(`no worker "other"`)
}
