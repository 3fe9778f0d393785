package main

import (
	"net/http"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/miwnode/miwnode/internal/wire"
)

// untilFile is a script that prints its lease, and then waits for the file that is named after its
// key, with the suffix .end.
const untilFile = `echo "began $MIW_KEY."; until test -e "$MIW_KEY.end"; do sleep 0.05; done`

func (n *nodeProcess) hasWaiters(key string, count int) func() bool {
	return func() bool {
		var l wire.Leases
		n.get("/v1/leases?key="+key, &l)
		return len(l.Leases) > 0 && l.Leases[0].Waiters == count
	}
}

func TestProcess_ExecOnce(t *testing.T) {
	t.Parallel()
	c, addrs := newCLI(t), clusterAddrs(t, 2)
	c.write("token", "client-0123456789abcdef")
	n := c.startNode("miw-data", "--bind", addrs[0], "--api", addrs[1], "--api-client-token-file", "token")
	notDone := func(c *commandLine, key string) {
		c.t.Helper()
		c.run("checkpoint", "get", key).ends(1).complains("has no checkpoint")
	}

	t.Run("waiters try until one succeeds", func(t *testing.T) {
		c := c.in(t)
		first := c.start(under("k", untilFile+"; exit 3", "--once")...)
		first.says("began")
		second := c.start(under("k", "echo second >>runs", "--once")...)
		eventually(t, "one waits", n.hasWaiters("k", 1))
		third := c.start(under("k", "echo third >>runs", "--once")...)
		eventually(t, "two wait", n.hasWaiters("k", 2))
		c.write("k.end", "")
		first.ends(3)
		second.ends(0)
		third.ends(0)
		third.says(`"k" is already done`)

		c.start(under("k", "echo holding; exec sleep 600")...).says("holding")
		c.run(under("k", "echo late >>runs", "--once", "--wait", "0s")...).ends(0).complains("already done")
		if runs, _ := os.ReadFile(c.path("runs")); string(runs) != "second\n" {
			t.Errorf("got the runs %q, want only the second", runs)
		}
		if row := c.run("checkpoint", "list").ends(0).out; !strings.HasSuffix(row, "  yes\n") {
			t.Errorf("the key is not listed as done:\n%s", row)
		}
	})
	t.Run("deleting the checkpoint runs it again", func(t *testing.T) {
		c := c.in(t)
		c.run("checkpoint", "delete", "k").ends(0)
		c.run(under("k", "echo ran", "--once")...).ends(0).shows("ran")
	})
	t.Run("a signal", func(t *testing.T) {
		e := c.in(t).start(under("signal", "trap 'exit 0' TERM; "+untilFile, "--once")...)
		e.says("began")
		e.signal(syscall.SIGTERM)
		e.ends(143)
		e.says("not marked as done")
		notDone(c.in(t), "signal")
	})
	t.Run("a revocation", func(t *testing.T) {
		c := c.in(t)
		e := c.start(under("revoked", untilFile, "--once")...)
		e.says("began")
		c.run("revoke", "revoked").ends(0)
		c.write("revoked.end", "") // usually before exec learns of it
		e.ends(75)
		notDone(c, "revoked")
	})
	t.Run("stopped descendants", func(t *testing.T) {
		c.in(t).run(under("left", "sleep 600 &", "--once", "--linger", "0s")...).ends(1).says("not marked as done")
		notDone(c.in(t), "left")
	})
	t.Run("marking fails", func(t *testing.T) {
		proxy := interceptPuts(t, addrs[1], func(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
			respondWithError(w, http.StatusInternalServerError, "internal")
		})
		c.in(t).run(under("unmarked", "true", "--once", "--addr", proxy, "--api-token-file", "token")...).ends(1).complains("may run again")
	})
}
