package main

import (
	"regexp"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/wire"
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

func TestWorkerEnding_WithoutEvents(t *testing.T) {
	failed := []wire.Worker{{WorkerID: "w", ChangedAt: time.Unix(10, 0), Error: &wire.WorkerError{Message: "no database"}}}
	for endedAt, want := range map[int64]string{11: "failed: no database", 9: "ended: the worker stopped, failed or was deleted"} {
		ended, _, reason := workerEnding(wire.HistoryEntry{Key: "workers/w", EndedAt: time.Unix(endedAt, 0)}, nil, failed)
		if got := ended + ": " + reason; got != want {
			t.Errorf("a grant that ended at %d: got %q, want %q", endedAt, got, want)
		}
	}
}
