//go:build linux

package node_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/guard"
	"github.com/miwnode/miwnode/internal/platform/localcluster"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/node"
)

// soon is how long a handover after a proven crash may take on a busy machine. The session TTL
// is three times as long.
const soon = 10 * time.Second

// When a program that embeds a node and calls guard.Main is killed, its successor runs within
// milliseconds, or after an election if it was the leader. The guard then logs with the
// program's level and format.
func TestProcess_Crash(t *testing.T) {
	all := startPrograms(t, func(s *settings) {
		s.LogLevel = map[string]string{"n1": "error", "n2": "info", "n3": "info"}[s.ID]
		s.LogJSON = s.ID == "n3"
	})
	follower, other, leader := all[0], all[1], all[2]
	_ = other
	follower.work()
	first := follower.awaitReport("began").Token
	_, left := follower.theGuard()
	leader.work()
	awaitWaiter(t, leader)

	died := follower.kill()
	next := leader.awaitReport("began")
	checkTakeover(t, "follower killed", died, next)
	if next.Token <= first {
		t.Errorf("token %d after %d", next.Token, first)
	}
	awaitExit(t, left)
	follower.awaitGuardLog()

	again := startProgram(t, programRole, follower.s)
	again.awaitReport("ready")
	again.work()
	awaitWaiter(t, again)
	_, left = leader.theGuard()
	died = leader.kill()
	checkTakeover(t, "leader killed", died, again.awaitReport("began"))
	awaitExit(t, left)
	leader.awaitGuardLog()
}

// checkTakeover logs the gap before the successor ran, and checks it against soon.
func checkTakeover(t *testing.T, what string, died time.Duration, next report) {
	t.Helper()
	gap := next.At - died
	t.Logf("%s: the successor ran after %v", what, gap.Round(100*time.Microsecond))
	if gap > soon {
		t.Errorf("%s: the successor ran after %v, want less than %v", what, gap, soon)
	}
}

// awaitGuardLog checks that the guard of a dead program logged with the program's level and
// format.
func (p *program) awaitGuardLog() {
	p.t.Helper()
	spoke := `msg="guard: node process died`
	if p.s.LogJSON {
		spoke = `"msg":"guard: node process died`
	}
	<-p.logEnded
	if got, want := strings.Contains(p.text(), spoke), p.s.LogLevel != "error"; got != want {
		p.t.Errorf("at level %s the guard's %s is there: %v, want %v:\n%s", p.s.LogLevel, spoke, got, want, p.text())
	}
}

// The program and its guard are killed together. A restart on the same data directory proves
// that they have exited, so there is no wait for the TTL.
func TestProcess_CrashWithGuard(t *testing.T) {
	all := startPrograms(t, nil)
	holder, next := all[0], all[2]
	holder.work()
	holder.awaitReport("began")
	next.work()
	awaitWaiter(t, next)
	pid, left := holder.theGuard()
	if err := errors.Join(holder.cmd.Process.Signal(syscall.SIGSTOP), unix.Kill(pid, unix.SIGKILL)); err != nil {
		t.Fatal(err)
	}
	awaitExit(t, left)
	holder.kill()
	<-holder.done
	again := startProgram(t, programRole, holder.s)
	at := guard.BootTime()
	checkTakeover(t, "program and guard killed, restarted", at, next.awaitReport("began"))
	again.awaitReport("ready")
}

// A graceful shutdown hands the work over and leaves no guard behind.
func TestProcess_Leave(t *testing.T) {
	all := startPrograms(t, nil)
	holder, next := all[0], all[1]
	holder.work()
	holder.awaitReport("began")
	next.work()
	awaitWaiter(t, next)
	pid, left := holder.theGuard()
	t.Logf("the guard at rest: %s", residentMemory(t, pid))
	if err := holder.cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	next.awaitReport("began")
	if line := holder.awaitReport("left"); line.Err != "<nil>" {
		t.Errorf("Run returned %s", line.Err)
	}
	awaitExit(t, left)
	<-holder.done
	if code := holder.cmd.ProcessState.ExitCode(); code != 0 {
		t.Errorf("code %d, want 0", code)
	}
}

// The work is a command, spawned immediately after the first grant. It dies with its program,
// before the lease is granted again.
func TestProcess_Command(t *testing.T) {
	all := startPrograms(t, func(s *settings) { s.Command = true })
	holder, next := all[0], all[1]
	holder.work()
	holder.awaitReport("began")
	next.work()
	awaitWaiter(t, next)
	died := holder.kill()
	checkTakeover(t, "program with a command killed", died, next.awaitReport("began"))
}

// A program that never called guard.Main works, but logs the consequences and refuses
// commands.
func TestProcess_Unguarded(t *testing.T) {
	s := settings{ID: "n1", Dir: t.TempDir(), Bind: "127.0.0.1:0", TTL: 10 * time.Second, Lock: filepath.Join(t.TempDir(), "observer")}
	p := startProgram(t, unguardedRole, s)
	p.awaitReport("ready")
	p.work()
	p.awaitReport("began")
	p.awaitLog("no guard process: if this process crashes, its leases are freed only after the session TTL or a restart; commands are refused")
	p.awaitLog("import package miwnode")
	if pids := p.guards(); len(pids) != 0 {
		t.Errorf("there are guards: %v", pids)
	}
	p.kill()
	<-p.done

	s.Command = true
	p = startProgram(t, unguardedRole, s)
	p.awaitReport("ready")
	p.work()
	if line := p.refused(); !strings.Contains(line.Err, "commands are refused without a guard") || !strings.Contains(line.Err, "import package miwnode") {
		t.Errorf("refused with %q", line.Err)
	}
}

// Each of several nodes in one process has its own guard.
func TestNode_Guards(t *testing.T) {
	testenv.SkipSlow(t)
	dir := t.TempDir()
	binds, err := localcluster.FreeAddrs(2)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var wg sync.WaitGroup
	var nodes []*node.Node
	for i, bind := range binds {
		n, err := node.New(node.Config{DataDir: filepath.Join(dir, fmt.Sprint(i)), Bind: bind, Join: binds, BootstrapExpect: 2})
		if err != nil {
			t.Fatal(err)
		}
		nodes = append(nodes, n)
	}
	limit, stop := context.WithTimeout(t.Context(), programPatience)
	defer stop()
	// Call Spawn before there is a guard or a session.
	spawned := make(chan error, len(nodes))
	for _, n := range nodes {
		wg.Go(func() {
			p, err := n.Spawn(limit, guard.Spec{Argv: []string{"sh", "-c", "exit 3"}})
			if err == nil {
				var status guard.Status
				if status, err = p.Wait(limit); err == nil && status.Code != 3 {
					err = fmt.Errorf("the command ended: %v", status)
				}
			}
			spawned <- err
		})
		wg.Go(func() {
			if err := n.Run(ctx); err != nil {
				t.Error(err)
			}
		})
	}
	for range nodes {
		if err := <-spawned; err != nil {
			t.Error(err)
		}
	}
	self := &program{t: t, s: settings{ID: "the test"}}
	self.pid = os.Getpid()
	if pids := self.guards(); len(pids) != 2 {
		t.Errorf("guards %v, want two", pids)
	}
	cancel()
	wg.Wait()
	if pids := self.guards(); len(pids) != 0 {
		t.Errorf("guards %v are left", pids)
	}
	if _, err := nodes[0].Spawn(t.Context(), guard.Spec{Argv: []string{"true"}}); !errors.Is(err, guard.ErrClosed) {
		t.Errorf("a node that has left spawns: %v", err)
	}

	// Create new nodes on the same data directories, in the same process.
	again, leave := context.WithCancel(t.Context())
	for i, bind := range binds {
		n, err := node.New(node.Config{DataDir: filepath.Join(dir, fmt.Sprint(i)), Bind: bind, Join: binds})
		if err != nil {
			t.Fatal(err)
		}
		wg.Go(func() {
			if err := n.Run(again); err != nil {
				t.Error(err)
			}
		})
		wg.Go(func() {
			if _, err := n.Spawn(limit, guard.Spec{Argv: []string{"true"}}); err != nil {
				t.Error(err)
			}
			spawned <- nil
		})
	}
	for range binds {
		<-spawned
	}
	leave()
	wg.Wait()
}

// runGuardedNode runs a cluster of one node with a guard. check ends the test at an error.
func runGuardedNode(t *testing.T) (ctx context.Context, n *node.Node, check func(error)) {
	check = func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	binds, err := localcluster.FreeAddrs(1)
	check(err)
	n, err = node.New(node.Config{DataDir: t.TempDir(), Bind: binds[0], Join: binds, BootstrapExpect: 1, Timing: node.Timing{SessionTTL: 4 * time.Second}})
	check(err)
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	ctx, cancel := context.WithTimeout(t.Context(), programPatience)
	t.Cleanup(cancel)
	wg.Go(func() { _ = n.Run(ctx) })
	return ctx, n, check
}

// Ensures that the next session does not keep the commands of a closed one running.
func TestNode_GuardStopsCommandsOfAClosedSession(t *testing.T) {
	ctx, n, check := runGuardedNode(t)
	for range 5 {
		id, err := n.Session(ctx)
		check(err)
		p, err := n.Spawn(ctx, guard.Spec{Argv: []string{"sleep", "600"}})
		check(err)
		_, err = n.Submit(ctx, &fsm.CloseSession{SessionId: id, Reason: fsm.CloseClosed})
		check(err)
		if status, err := p.Wait(ctx); err != nil || status.Reason != guard.ReasonDeadline {
			t.Fatalf("the command of a closed session: %v, %v", status, err)
		}
	}
}

// Ensures that the guard enforces the deadline of a lock session, but only while that has a run.
func TestNode_GuardFollowsTheLockSession(t *testing.T) {
	ctx, n, check := runGuardedNode(t)
	own, err := n.Session(ctx)
	check(err)
	_, err = n.Submit(ctx, &fsm.MarkInstance{InstanceId: n.InstanceID(), Mark: fsm.MarkCordon})
	check(err)
	second, err := n.Holder().LockSession(ctx)
	check(err)
	check(second.Confirm(ctx)) // first, so that the node's own session lasts longer
	check(n.Holder().SessionByID(own).Confirm(ctx))

	l, err := coord.Acquire(ctx, n, "k", coord.AllowRequestLocks())
	check(err)
	defer l.Release(ctx)
	spec := guard.Spec{Argv: []string{"sleep", "600"}}
	p, err := n.Spawn(ctx, spec)
	check(err)
	// The session is read twice, because it may be renewed in between.
	if before, left, after := second.Remaining(), n.GuardTimeLeft(), second.Remaining(); left > before && after <= before {
		t.Errorf("the first command may run for %v, but its lease is valid for %v", left, before)
	}
	_, err = n.Submit(ctx, &fsm.CloseSession{SessionId: second.ID(), Reason: fsm.CloseClosed})
	check(err)
	<-second.Ended()
	n.UpdateGuard()
	if left := n.GuardTimeLeft(); left > 0 {
		t.Errorf("the command of a closed session may run for another %v", left)
	}
	if status, err := p.Wait(ctx); err != nil || status.Reason != guard.ReasonDeadline {
		t.Fatalf("the command of a closed session: %v, %v", status, err)
	}
	_ = l.Release(ctx)
	_, err = n.Spawn(ctx, spec)
	check(err)
}

// awaitWaiter waits until the program's instance is queued for the work.
func awaitWaiter(t *testing.T, p *program) {
	t.Helper()
	p.awaitReport("queued")
}

// residentMemory returns the resident memory from the process's status file.
func residentMemory(t *testing.T, pid int) string {
	t.Helper()
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(b)) {
		if rest, ok := strings.CutPrefix(line, "VmRSS:"); ok {
			return strings.TrimSpace(rest)
		}
	}
	return ""
}
