package main

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/miwnode/miwnode/internal/platform/sysproc"
)

// If a node and its guard are killed together and not restarted, the children of a wrapper
// script are gone before another node's run starts.
func TestProcess_OrphansStopWhenNodeAndGuardAreKilled(t *testing.T) {
	t.Parallel()
	if runtime.GOOS != "linux" {
		t.Skip("the guard needs Linux")
	}
	c := newCLI(t)
	// The shell does not exec its child, so the child survives the shell's termination.
	// Each run checks whether the previous one is still alive.
	script := c.write("run.sh", `
if test -e child && kill -0 "$(cat child)" 2>/dev/null; then echo "overlaps"; fi
sh -c 'trap "" TERM; echo $$ > child.new; mv child.new child; while :; do sleep 0.05; done' &
while ! test -e child || test "$(cat child)" != $!; do sleep 0.01; done
echo "run under $MIW_TOKEN has $!"
wait
`)
	nodes := c.startCluster(3, "--singleton", fmt.Sprintf("job=sh %q", script), "--session-ttl", "5s", "--renew-interval", "500ms")
	var victim *nodeProcess
	var token uint64
	eventually(t, "somebody runs job", func() bool {
		for _, n := range nodes {
			if name, tok := n.holder("job"); name == id(n) && strings.Contains(n.text(), fmt.Sprintf("run under %d has ", tok)) {
				victim, token = n, tok
			}
		}
		return victim != nil
	})
	child := c.pidIn("child")
	guards := guardsOf(victim.cmd.Process.Pid)
	if len(guards) != 1 {
		t.Fatalf("the node has the guards %v, want one", guards)
	}
	// Neither process may notice the death of the other.
	guard, err := os.FindProcess(guards[0])
	if err != nil {
		t.Fatal(err)
	}
	defer guard.Release()
	for _, sig := range []syscall.Signal{sysproc.SIGSTOP, syscall.SIGKILL} {
		victim.signal(sig)
		if err := guard.Signal(sig); err != nil {
			t.Fatal(err)
		}
	}
	<-victim.done
	eventually(t, "another node runs job", func() bool {
		for _, n := range nodes {
			if n != victim && strings.Contains(n.text(), "run under ") {
				return true
			}
		}
		return false
	})
	if !gone(child) {
		t.Errorf("process %d of the run under %d lives", child, token)
		sysproc.Kill(child)
	}
	for _, n := range nodes {
		if strings.Contains(n.text(), "overlaps") {
			t.Errorf("%s began while the wrapped process lived", id(n))
		}
		_ = n.cmd.Process.Kill() // a graceful stop would give the child the whole drain timeout
	}
}

// guardsOf returns the guard processes among a node's children.
func guardsOf(node int) (pids []int) {
	children, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", node))
	for _, file := range children {
		b, _ := os.ReadFile(file) // the thread may have exited
		for f := range bytes.FieldsSeq(b) {
			var pid int
			_, _ = fmt.Sscan(string(f), &pid)
			if line, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)); err == nil && strings.HasSuffix(strings.TrimRight(string(line), "\x00"), ": guard") {
				pids = append(pids, pid)
			}
		}
	}
	return pids
}
