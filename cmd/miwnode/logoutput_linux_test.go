package main

import (
	"os"
	"regexp"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/platform/localcluster"
)

// brokenOutput returns a file that accepts no writes.
func brokenOutput(t *testing.T, fault string) *os.File {
	t.Helper()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = r.Close(), w.Close() })
	switch fault {
	case "unread":
		var size int
		if size, err = unix.FcntlInt(w.Fd(), unix.F_GETPIPE_SZ, 0); err == nil {
			_, err = w.Write(make([]byte, size))
		}
	case "closed":
		err = r.Close()
	case "full":
		w.Close()
		w, err = os.OpenFile("/dev/full", os.O_WRONLY, 0)
	}
	if err != nil {
		t.Fatal(err)
	}
	return w
}

// startWithOutput is start with the given standard output and standard error.
func (c *commandLine) startWithOutput(out *os.File, args ...string) *running {
	c.t.Helper()
	p := &running{t: c.t, line: "miwnode " + args[0], cmd: c.command(c.t.Context(), args...)}
	p.cmd.Stdout, p.cmd.Stderr = out, out
	proc, err := localcluster.Start(p.cmd)
	if err != nil {
		c.t.Fatal(err)
	}
	p.done = proc.Exited()
	c.t.Cleanup(func() { <-p.done })
	return p
}

func TestProcessBrokenLogOutput(t *testing.T) {
	t.Parallel()
	for _, fault := range []string{"unread", "closed", "full"} {
		t.Run(fault, func(t *testing.T) {
			c, out := newCLI(t).with("MIW_DATA_DIR=n"), brokenOutput(t, fault)
			created := func(name string) {
				t.Helper()
				eventually(t, name+" exists", func() bool { _, err := os.Stat(c.path(name)); return err == nil })
			}
			noisy := func(name string) string { return "seq 50000; touch " + c.path(name) + "; exec sleep 600" }
			n := &nodeProcess{dir: c.path("n"), running: c.startWithOutput(out, "start", "--api", "off", "--bind", "127.0.0.1:0",
				"--log-level", "debug", "--singleton", "s=sh -c '"+noisy("singleton")+"'")}
			n.ready()
			created("singleton")
			c.run("worker", "create", "w", "--source", c.write("w.sh", "#!/bin/sh\n"+noisy("worker")+"\n"), "--start", "--wait").ends(0)
			created("worker")
			metrics, err := n.client().Do(t.Context(), admin.Request{Method: "GET", Path: "/metrics"}, nil)
			if err != nil || !regexp.MustCompile(`miw_log_dropped_total [1-9]`).Match(metrics) {
				t.Errorf("no dropped records counted: %v\n%s", err, metrics)
			}

			holder := c.startWithOutput(out, "exec", "--key", "k", "--ttl", "60s", "--", "sh", "-c", "touch held; exec sleep 600")
			created("held")
			c.startWithOutput(out, "exec", "--key", "k", "--wait", "2s", "--", "true").ends(cli.ExitWaitTimeout)
			holder.signal(syscall.SIGKILL) // its guard logs, then closes the session long before the TTL
			c.startWithOutput(out, "exec", "--key", "k", "--wait", "30s", "--", "true").ends(0)

			c.startWithOutput(out, "start", "--api", "off").ends(cli.ExitFailed) // the data directory is in use
			n.signal(syscall.SIGTERM)
			n.ends(0)
		})
	}
}

func TestProcessLogIsFlushedAtExit(t *testing.T) {
	n := newCLI(t).startNode("n", "--bind", "127.0.0.1:0", "--singleton", `s=sh -c 'trap "seq 5000; exit" TERM; echo up; sleep 600 & wait'`)
	n.says("msg=up ")
	n.signal(syscall.SIGTERM)
	n.ends(0)
	n.says("msg=5000 ")
	n.says("command exited")
}
