package main

import (
	"context"
	"strings"
	"testing"
)

// here runs a command in the test's own process.
func here(t *testing.T, args ...string) result {
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()
	var out, errOut strings.Builder
	code := run(ctx, args, process{stdout: &out, stderr: &errOut, lookupEnv: func(string) (string, bool) { return "", false }})
	return result{t: t, line: "miwnode " + strings.Join(args, " "), code: code, out: out.String(), errOut: errOut.String()}
}

// Commands resolve a worker by name and report its state.
func TestWorker_ByName(t *testing.T) {
	c := newCLI(t)
	n := c.startNode("a", "--bind", "127.0.0.1:0", "--id", "a")
	miw := func(args ...string) result { return here(t, append(args, "--data-dir", n.dir, "--timeout", "30s")...) }
	source := c.script("ed.sh", "pids")
	miw("worker", "create", "ed", "--source", source, "--start").ends(0)
	eventually(t, "it runs", func() bool { return len(c.pids("pids")) == 1 })
	id := n.workerNamed("ed").WorkerID

	// A short word is not an ID prefix, and a name takes precedence over a long one.
	miw("worker", "delete", id[:2]).ends(1).complains("no worker")
	miw("worker", "delete", id[:7]).ends(1).complains("no worker")
	miw("worker", "create", id[:8], "--source", source).ends(0)
	miw("worker", "delete", id[:8]).ends(0).shows(id[:8] + ": deleted")

	// Each of its names works as a workload and as a key.
	for _, word := range []string{"ed", "workers/ed", id} {
		shown := id
		if word == "ed" || word == "workers/ed" {
			shown = "ed"
		}
		miw("why", word).ends(0).shows("workers/" + shown + " is active")
		miw("history", "--key", word).ends(0).shows("workers/"+id, "still held")
	}
	miw("pin", "ed", "--to", "a").ends(0).shows("workers/ed: pinned to a")
	miw("pause", "ed", "--by", "ann").ends(0)
	paused := "but paused by ann; run miwnode resume " + id
	miw("workers").ends(0).shows(paused)
	miw("worker", "show", "ed").ends(0).shows(paused)
	miw("worker", "stop", "ed", "--wait").ends(0)
	miw("worker", "start", "ed").ends(0).shows(paused)
	miw("worker", "start", "ed", "--wait").ends(1).complains(paused)
	miw("worker", "stop", "ed", "--wait").ends(0)

	// Pins and pauses outlast a stop, and can be removed while the worker is stopped.
	miw("why", id).ends(0).shows("is inactive", "worker ed is stopped")
	miw("move", "ed", "--to", "a").ends(1).complains("ed is stopped", "worker start")
	miw("unpin", "ed").ends(0)
	miw("resume", id).ends(0).shows("not paused; the worker is stopped")
	miw("worker", "start", "ed", "--wait").ends(0).shows("running on node a")
	miw("worker", "stop", "ed", "--wait").ends(0)

	// Neither the pause nor the stop moved it.
	for _, r := range []result{miw("history", "--key", "ed"), miw("worker", "show", "ed")} {
		if out := r.ends(0).shows("Z  stopped ").out; strings.Contains(out, " moved ") || strings.Contains(out, "unwanted") {
			t.Errorf("%s:\n%s", r.line, r.out)
		}
	}

	// A reload without --source reports which code it loads: after a failed load, the code
	// that failed.
	miw("worker", "reload", "ed", "--wait").ends(0).complains("the same code", source, "--source")
	broken := c.write("broken.sh", "no program")
	miw("worker", "reload", "ed", "--source", broken, "--wait").ends(1).complains("not_executable")
	c.script("broken.sh", "pids")
	miw("worker", "reload", "ed", "--wait").ends(1).says("the same code", broken, "--source", "not_executable")

	miw("worker", "create", "f", "--runtime", "func", "--source", "x").ends(0).complains("no node provides func:x", "within 30s")
}
