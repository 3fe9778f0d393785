package main

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/platform/sysproc"
	"github.com/miwnode/miwnode/internal/testing/soak"
	"github.com/miwnode/miwnode/internal/wire"
)

// pidIn reads the PID that a command wrote to a file.
func (c *commandLine) pidIn(name string) int {
	c.t.Helper()
	pid := 0
	eventually(c.t, "a process number in "+name, func() bool {
		b, err := os.ReadFile(c.path(name))
		if err != nil || !strings.HasSuffix(string(b), "\n") {
			return false
		}
		pid, err = strconv.Atoi(strings.TrimSpace(string(b)))
		return err == nil
	})
	return pid
}

func gone(pid int) bool { return sysproc.Gone(pid) }

// tokenBetween reports whether token belongs to a cluster that was bootstrapped in that
// period.
func tokenBetween(token string, from, to time.Time) bool {
	micros, err := strconv.ParseInt(token, 10, 64)
	return err == nil && from.UnixMicro() < micros && micros < to.UnixMicro()
}

func TestExec(t *testing.T) {
	began := time.Now()
	c := newCLI(t)
	n := c.startNode("miw-data", "--bind", "127.0.0.1:0")

	t.Run("passes the lease in the environment", func(t *testing.T) {
		r := c.in(t).run("exec", "--key", "k", "--", "sh", "-c", `echo "$MIW_KEY $MIW_TOKEN $MIW_ADDR"`).ends(0)
		if got := strings.Fields(r.out); len(got) != 3 || got[0] != "k" || !tokenBetween(got[1], began, time.Now()) || got[2] != n.dir+"/"+api.SocketName {
			t.Errorf("got %q", r.out)
		}
		if node, _ := n.holder("k"); node != "" {
			t.Error("the lease is kept after the end")
		}
		var h wire.History
		n.get("/v1/history?key=k", &h)
		if len(h.Entries) != 1 || h.Entries[0].EndReason != "released" {
			t.Errorf("history %+v, want one grant that was released", h.Entries)
		}
	})
	t.Run("is not a short lock", func(t *testing.T) {
		c.in(t).run("upgrade", "finalize").ends(0)
		c.in(t).run("exec", "--key", "service", "--", "true").ends(0)
		for range 2 {
			c.in(t).run("exec", "--key", "nightly", "--wait", "0s", "--", "true").ends(0)
		}
		c.in(t).run("history", "--no-locks").ends(0).shows("service", "nightly", " idle ")
	})
	t.Run("returns the exit code of the command", func(t *testing.T) {
		for script, code := range map[string]int{"exit 0": 0, "exit 7": 7, "kill -9 $$": 137, "kill -15 $$": 143} {
			r := c.in(t).run("exec", "--key", "k", "--", "sh", "-c", script).ends(code)
			if r.errOut != "" {
				t.Errorf("%s: stderr %q", script, r.errOut)
			}
		}
	})
	t.Run("forwards standard input", func(t *testing.T) {
		c := c.in(t)
		cmd := c.command(t.Context(), "exec", "--key", "k", "--", "cat")
		in, err := os.Open(c.write("input", "text\n"))
		if err != nil {
			t.Fatal(err)
		}
		defer in.Close()
		cmd.Stdin = in
		if out, err := cmd.Output(); err != nil || string(out) != "text\n" {
			t.Errorf("got %q, %v", out, err)
		}
	})
	t.Run("wait is limited", func(t *testing.T) {
		c := c.in(t)
		e := c.start("exec", "--key", "k", "--", "sh", "-c", "echo began; exec sleep 100")
		e.says("began")
		r := c.run("exec", "--key", "k", "--wait", "300ms", "--", "true").ends(124).complains(`"k"`, "300ms")
		if r.took < 300*time.Millisecond {
			t.Errorf("took %v", r.took)
		}
		c.run("exec", "--key", "k", "--wait", "0s", "--", "true").ends(124).complains(`"k"`)

		// A signal cancels the wait and removes the waiter from the queue.
		w := c.start("exec", "--key", "k", "--", "true")
		waiting := func(count int) func() bool {
			return func() bool {
				var l wire.Leases
				n.get("/v1/leases?key=k", &l)
				return len(l.Leases) == 1 && l.Leases[0].Waiters == count
			}
		}
		eventually(t, "it waits", waiting(1))
		w.signal(syscall.SIGINT)
		w.ends(130)
		eventually(t, "it has left the queue", waiting(0))

		// Signals are forwarded, and the command decides how to react.
		e.signal(syscall.SIGTERM)
		e.ends(143)
	})
	t.Run("a minimum hold runs a short job once", func(t *testing.T) {
		c := c.in(t)
		var hosts []*running
		tick := time.NewTicker(300 * time.Millisecond)
		defer tick.Stop()
		for range 3 {
			hosts = append(hosts, c.start("exec", "--key", "nightly", "--wait", "0s", "--min-hold", "1h", "--", "sh", "-c", "echo ran >>runs"))
			<-tick.C
		}
		var codes []int
		for _, e := range hosts {
			eventually(t, "exec returns before the hold ends", func() bool { return syncutil.IsClosed(e.done) })
			codes = append(codes, e.cmd.ProcessState.ExitCode())
		}
		slices.Sort(codes)
		if runs, _ := os.ReadFile(c.path("runs")); string(runs) != "ran\n" || !slices.Equal(codes, []int{0, 124, 124}) {
			t.Errorf("got the runs %q and the exit codes %v, want one run", runs, codes)
		}
		c.run("exec", "--key", "nightly", "--wait", "0s", "--", "true").ends(124).complains("minimum hold of 1h0m0s")

		c.run("exec", "--key", "short", "--min-hold", "500ms", "--", "false").ends(1)
		c.run("exec", "--key", "short", "--", "true").ends(0)
		for _, hold := range []string{"-1s", "32d", "5"} {
			c.run("exec", "--key", "k", "--min-hold", hold, "--", "true").ends(2).complains("--min-hold is")
		}
	})
	t.Run("grants waiters in order", func(t *testing.T) {
		c := c.in(t)
		first := c.start("exec", "--key", "k", "--", "sh", "-c", "echo first $MIW_TOKEN; read x", "<")
		first.says("first")
		_, token := n.holder("k")
		first.ends(1) // its input is empty
		c.run("exec", "--key", "k", "--", "sh", "-c", `test "$MIW_TOKEN" -gt `+fmt.Sprint(token)).ends(0)
	})
}

// exec waits through an outage, and --wait limits the total time.
func TestExec_Outage(t *testing.T) {
	t.Parallel()
	c := newCLI(t)
	e := c.start("exec", "--key", "k", "--", "sh", "-c", "echo first; exec sleep 100")
	e.says(`waiting for "k": no node answers`)
	if r := c.run("exec", "--key", "k", "--wait", "300ms", "--", "true").ends(69).says("no node answers", "300ms"); soak.Enabled() && r.took > 2300*time.Millisecond {
		t.Errorf("took %v", r.took)
	}
	n := c.startNode("miw-data", "--bind", "127.0.0.1:0")
	e.says("first")
	w := c.start("exec", "--key", "k", "--ttl", "2s", "--", "sh", "-c", "echo second")
	w.says(`waiting for "k": exec:sh:`)
	n.signal(syscall.SIGKILL)
	<-n.done
	e.ends(75) // nothing renews its lease
	w.says("no node answers")
	n.again()
	w.says("second")
	w.ends(0)
	if n := strings.Count(w.text(), "no node answers"); n != 1 {
		t.Errorf("it says %d times what it waits for:\n%s", n, w.text())
	}

	// A node that accepts connections but never responds.
	n.ready()
	n.signal(sysproc.SIGSTOP)
	// The guarantee is two seconds past the wait. 0s uses most of that, so it gets two
	// more for a busy machine; TestExec_OpenWithin checks its exact limit.
	for wait, most := range map[string]time.Duration{"0s": 4 * time.Second, "1100ms": 3100 * time.Millisecond} {
		r := c.run("exec", "--key", "k", "--wait", wait, "--", "true").ends(69).says("no node answers")
		if r.took > soak.Limit(most, cli.DefaultTimeout) {
			t.Errorf("--wait %s took %v", wait, r.took)
		}
	}
	n.signal(sysproc.SIGCONT)
}

// When the lease is lost, the command and its descendants stop before the key is granted
// again.
func TestProcess_ExecLost(t *testing.T) {
	c := newCLI(t)
	n := c.startNode("miw-data", "--bind", "127.0.0.1:0")
	stubborn := `trap "" TERM; sh -c 'trap "" TERM; echo $$ > grandchild; exec sleep 1000' & echo $$ > child; while :; do wait; done`

	t.Run("revoked", func(t *testing.T) {
		c := c.in(t)
		e := c.start("exec", "--key", "k", "--ttl", "4s", "--", "sh", "-c", stubborn)
		child, grandchild := c.pidIn("child"), c.pidIn("grandchild")
		c.run("revoke", "k", "--reason", "test").ends(0)
		next := c.run("exec", "--key", "k", "--", "true").ends(0)
		if !gone(child) || !gone(grandchild) {
			t.Error("the key passed on while the command or its child lived")
		}
		if soak.Enabled() && next.took > 6*time.Second {
			t.Errorf("the next one waited %v", next.took)
		}
		e.ends(75)
		e.says("revoked")
	})
	t.Run("exec_is_partitioned", func(t *testing.T) {
		c := c.in(t)
		os.Remove(c.path("child"))
		os.Remove(c.path("grandchild"))
		e := c.start("exec", "--key", "k", "--ttl", "2s", "--", "sh", "-c", stubborn)
		child, grandchild := c.pidIn("child"), c.pidIn("grandchild")
		began := time.Now()
		n.signal(sysproc.SIGSTOP) // the node exists but does not respond
		// The command must not outlive the TTL. Only a time at which it was seen alive counts,
		// because a busy machine also delays this test and the exit of exec.
		var lived time.Duration
		eventually(t, "the command and its child end", func() bool {
			at := time.Since(began)
			if gone(child) && gone(grandchild) {
				return true
			}
			lived = at
			if gone(e.cmd.Process.Pid) && (!gone(child) || !gone(grandchild)) {
				t.Fatal("something of the command outlives exec")
			}
			return false
		})
		if lived > 2*time.Second {
			t.Errorf("the command lived %v after the cut, with a TTL of 2s:\n%s", lived, e.text())
		}
		e.ends(75)
		if took := time.Since(began); soak.Enabled() && took > 2*time.Second {
			t.Errorf("exec ended %v after the cut, with a TTL of 2s", took)
		}
		n.signal(sysproc.SIGCONT)
		c.run("exec", "--key", "k", "--", "true").ends(0)
	})
	t.Run("exec_is_killed", func(t *testing.T) {
		c := c.in(t)
		os.Remove(c.path("child"))
		os.Remove(c.path("grandchild"))
		e := c.start("exec", "--key", "k", "--ttl", "30s", "--", "sh", "-c", stubborn)
		child, grandchild := c.pidIn("child"), c.pidIn("grandchild")
		e.signal(syscall.SIGKILL)
		e.ends(-1)
		// The guard kills the remaining processes and closes the session, so there is no
		// wait for the TTL.
		next := c.run("exec", "--key", "k", "--", "true").ends(0)
		if next.took > soak.Limit(10*time.Second, 20*time.Second) {
			t.Errorf("the next one waited %v", next.took)
		}
		if !gone(child) || !gone(grandchild) {
			t.Error("the key passed on while the command or its child lived")
		}
	})
	t.Run("the node restarts", func(t *testing.T) {
		c := c.in(t)
		e := c.start("exec", "--key", "k", "--", "sh", "-c", "echo began; while ! test -e done; do sleep 0.1; done; exit 3")
		e.says("began")
		_, token := n.holder("k")
		n.signal(syscall.SIGKILL)
		<-n.done
		n.again()
		n.ready()
		// exec retries keep-alives until its own deadline, so it keeps the lease.
		c.write("done", "")
		e.ends(3)
		var h wire.History
		n.get("/v1/history?key=k", &h)
		if last := h.Entries[len(h.Entries)-1]; last.Token != token || last.EndReason != "released" {
			t.Errorf("the last grant is %+v, want token %d, released", last, token)
		}
	})
	t.Run("handed over", func(t *testing.T) {
		c := c.in(t)
		e := c.start("exec", "--key", "k", "--", "sh", "-c", "trap 'echo finishing; exit 0' TERM; echo began; while :; do sleep 0.1; done")
		e.says("began")
		client := n.client()
		var to wire.Session
		if _, err := client.Do(t.Context(), admin.Request{Method: "POST", Path: "/v1/sessions", Body: wire.OpenSessionRequest{TTL: wire.Duration(30 * time.Second), Instance: true}}, &to); err != nil {
			t.Fatal(err)
		}
		granted := make(chan error, 1)
		go func() {
			_, err := client.Do(t.Context(), admin.Request{Method: "POST", Path: "/v1/leases/acquire", Body: wire.AcquireRequest{Key: "k", SessionID: to.SessionID, Wait: wire.Duration(time.Minute)}}, nil)
			granted <- err
		}()
		eventually(t, "it waits", func() bool {
			var l wire.Leases
			n.get("/v1/leases?key=k", &l)
			return len(l.Leases) == 1 && l.Leases[0].Waiters == 1
		})
		_, token := n.holder("k")
		if _, err := client.Do(t.Context(), admin.Request{Method: "POST", Path: "/v1/leases/transfer", Body: wire.TransferRequest{Key: "k", Token: token, To: to.InstanceID}}, nil); err != nil {
			t.Fatal(err)
		}
		e.says("finishing")
		e.ends(75)
		if err := <-granted; err != nil {
			t.Error(err)
		}
	})
}
