package main

import (
	"regexp"
	"testing"
)

// The history and why name what ended the grant of a worker, also after the worker has changed.
func TestWorker_HistoryNamesTheEnd(t *testing.T) {
	c := newCLI(t).startNode("a", "--bind", "127.0.0.1:0").commandLine
	history := func(pattern string) {
		t.Helper()
		re := regexp.MustCompile(`(?ms)` + pattern)
		eventually(t, "the history matches "+pattern, func() bool { return re.MatchString(c.run("history").ends(0).out) })
	}
	const failed = `Z +failed [^\n]* command exited with code 3$`
	c.run("worker", "create", "w", "--source", c.script("w", "pids"), "--restart", "never", "--start").ends(0)
	history(`^workers/[^\n]* still held`)
	c.run("worker", "reload", "w", "--source", c.write("bad", "#!/bin/sh\nexit 3\n")).ends(0)
	history(failed)
	c.run("worker", "rollback", "w").ends(0)
	history(failed + `.*^workers/[^\n]* still held`)
	c.run("why", "w").ends(0).shows("(the worker failed)")
	c.run("worker", "stop", "w", "--by", "ann", "--wait").ends(0)
	c.run("worker", "start", "w").ends(0)
	history(`Z +stopped [^\n]* ann .*^workers/[^\n]* still held`)
	c.run("why", "w").ends(0).shows("(the worker stopped)")
	c.run("worker", "delete", "w", "--by", "bob").ends(0)
	history(failed + `.*Z +stopped [^\n]* ann .*Z +deleted [^\n]* bob `)
}
