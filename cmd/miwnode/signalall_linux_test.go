package main

import (
	"testing"
)

// The node itself is not signalled, so it is like an application that delays its drain forever.
func TestProcess_SignalToAllProcesses(t *testing.T) {
	t.Parallel()
	c := newCLI(t)
	// The first run sends SIGTERM to its guard and to itself, and exits with 0.
	script := func(runs string) string {
		return "cd " + c.dir + "; trap 'sleep 0.2; exit 0' TERM; test -e " + runs + " || all=1; echo $$ >>" + runs + `; test -z "$all" || kill $PPID $$`
	}
	c.write("crontab", "# name: job\n@yearly "+script("job")+"\n")
	n := c.startNode("miw-data", "--bind", "127.0.0.1:0", "--crontab", "crontab")

	c.run("worker", "create", "w", "--source", c.write("w.sh", "#!/bin/sh\n"+script("worker")), "--start").ends(0)
	eventually(t, "the worker is done", func() bool { return n.workerNamed("w").State == "stopped" })
	if runs := c.pids("worker"); len(runs) != 2 {
		t.Errorf("the worker is done after the runs %v, want two", runs)
	}

	for _, outcome := range []string{"lost", "succeeded"} {
		c.run("trigger", "job").ends(0)
		n.schedule("job", "has a run that is "+outcome, counted(outcome, 1))
	}
}
