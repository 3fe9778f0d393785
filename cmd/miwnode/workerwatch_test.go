package main

import (
	"testing"
)

func TestWorkerStart_WaitWatchesTheRun(t *testing.T) {
	c := newCLI(t).startNode("a", "--bind", "127.0.0.1:0").commandLine
	broken, brief := c.write("broken", "#!/bin/sh\nif then\n"), c.write("brief", "#!/bin/sh\n")
	c.run("worker", "create", "broken", "--source", broken, "--restart", "never", "--start", "--wait").ends(1).says("its run failed", "yntax error")
	c.run("worker", "start", "broken", "--wait").ends(1).says("its run failed", "yntax error")
	c.run("worker", "create", "brief", "--source", brief, "--start", "--wait").ends(0).shows("brief: stopped")
	c.run("worker", "start", "brief", "--wait").ends(0).shows("brief: stopped")
}

// The run to watch is the one after the run that is still stopping, and it keeps failing.
func TestProcess_WorkerStartWaitsForTheNewRun(t *testing.T) {
	t.Parallel()
	c := newCLI(t).startNode("a", "--bind", "127.0.0.1:0").commandLine
	once := c.write("w", "#!/bin/sh\ncd "+c.dir+"\ntest ! -e ran || exit 3\ntrap 'sleep 3; exit' TERM\necho $$ >ran\nwhile :; do sleep 0.05; done\n")
	c.run("worker", "create", "w", "--source", once, "--start").ends(0)
	eventually(t, "it runs", func() bool { return len(c.pids("ran")) == 1 })
	c.run("worker", "stop", "w").ends(0)
	c.run("worker", "start", "w", "--wait").ends(1).says("its run failed", "code 3")
}
