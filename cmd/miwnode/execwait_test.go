package main

import (
	"syscall"
	"testing"
)

// After a recovery nobody holds the key, and yet it cannot be had.
func TestExec_ReportsBarredGrants(t *testing.T) {
	n := newCLI(t).startNode("a", "--bind", "127.0.0.1:0")
	n.signal(syscall.SIGTERM)
	n.ends(0)
	n.cli.run("recover", "--data-dir", n.dir, "--yes").ends(0)
	n.again()
	n.ready()
	n.cli.run("exec", "--key", "k", "--wait", "0s", "--", "true").ends(124).complains("was recovered and grants no lease")
}
