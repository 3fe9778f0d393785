package main

import (
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/wire"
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

func TestRunFailure_EarlierFailure(t *testing.T) {
	failing := func(at, next int64) wire.Worker {
		return wire.Worker{State: "running", Failing: &wire.WorkerFailing{At: time.Unix(at, 0), NextTry: new(time.Unix(next, 0))}}
	}
	for name, c := range map[string]struct {
		before, after wire.Worker
		fails         bool
	}{
		"the run after it has lasted": {failing(10, 11), failing(10, 11), false},
		"the next run has just begun": {failing(10, 99), failing(10, 99), true},
		"the run has failed again":    {failing(10, 11), failing(97, 98), true},
		"there was none":              {wire.Worker{}, failing(97, 98), true},
	} {
		if got := runFailure(c.before, c.after, time.Unix(100, 0)); (got != nil) != c.fails {
			t.Errorf("%s: got %v", name, got)
		}
	}
}
