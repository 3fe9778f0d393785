//go:build linux

package guard_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/miwnode/miwnode/internal/guard"
)

// killBoth kills a node and its guard so that neither can react to the other's death.
func killBoth(t *testing.T, n *node) {
	t.Helper()
	n.kill(t, syscall.SIGSTOP)
	n.guard.kill(t, syscall.SIGKILL)
	n.guard.awaitGone(t, "guard")
	n.kill(t, syscall.SIGKILL)
	n.awaitGone(t, "node")
}

// After node and guard are killed, a restart kills their processes, in or outside the group,
// and proves it.
func TestProcess_BothKilled(t *testing.T) {
	dir := t.TempDir()
	srv := newCloserServer(t, "closed")
	n := startNode(t, dir)
	n.tell(t, srv.feed(10*time.Second))
	n.tell(t, order{Spawn: childArgv("ignore-term", "+", "name=group", "ignore-term", "+", "name=session", "setsid", "+", "name=orphan", "orphan", "setsid", "ignore-term")})
	all := n.out.ups(t, 4)
	n.tell(t, order{Spawn: []string{"sh", "-c", "trap '' TERM; exec 2>/dev/null; echo up shell $$; while :; do read x </dev/zero; done"}})
	all["shell"] = n.out.up(t)
	// Kill the watchdog too, before the guard can replace it.
	watchdog := n.watchdog(t)
	n.guard.kill(t, syscall.SIGSTOP)
	watchdog.kill(t, syscall.SIGKILL)
	watchdog.awaitGone(t, "watcher")
	killBoth(t, n)
	if all["session"].gone(0) || all["group"].gone(0) {
		t.Fatal("grandchildren are gone already: the test shows nothing")
	}
	began := guard.BootTime()
	left, err := guard.KillOrphans(dir, waitTimeout)
	if err != nil || len(left) > 0 {
		t.Errorf("KillOrphans: %v, %v; want nothing left", left, err)
	}
	t.Logf("ended what was left in %v", guard.BootTime()-began)
	for name, p := range all {
		if !p.gone(0) {
			t.Errorf("%s lives", name)
		}
	}
	srv.none(t)
	n.out.ended(t)
	// A second check finds nothing and is fast; so is a start.
	if left, err := guard.KillOrphans(dir, 0); err != nil || len(left) > 0 {
		t.Errorf("second KillOrphans: %v, %v", left, err)
	}
	g := start(t, guard.Config{Dir: dir})
	wait(t, spawn(t, g, guard.Spec{Argv: []string{"true"}}))
	if left, err := guard.KillOrphans(dir, 0); err != nil || len(left) > 0 {
		t.Errorf("KillOrphans under an own guard: %v, %v", left, err)
	}
	if g.PID() == 0 || syscall.Kill(g.PID(), 0) != nil {
		t.Error("KillOrphans killed the process's own guard")
	}
}

// Ensure a restart waits for a guard that is still at work, and ends one that is stuck.
func TestProcess_Restart_OldGuard(t *testing.T) {
	t.Run("closing", func(t *testing.T) {
		// The old guard reaches no peer and keeps retrying. It has unlocked the directory,
		// because no run is left.
		dir := t.TempDir()
		srv := newCloserServer(t, "no quorum")
		n := startNode(t, dir)
		n.tell(t, srv.feed(time.Minute))
		child := n.child(t)
		n.kill(t, syscall.SIGKILL)
		n.awaitGone(t, "node")
		left, err := guard.KillOrphans(dir, waitTimeout)
		if err != nil || len(left) > 0 || !child.gone(0) {
			t.Errorf("KillOrphans: %v, %v; command gone: %v", left, err, child.gone(0))
		}
		g := start(t, guard.Config{Dir: dir})
		wait(t, spawn(t, g, guard.Spec{Argv: []string{"true"}}))
		if n.guard.gone(0) {
			t.Error("the old guard was ended, though it was in nobody's way")
		}
	})
	t.Run("stuck", func(t *testing.T) {
		dir := t.TempDir()
		n := startNode(t, dir)
		n.tell(t, order{Feed: &feedOrder{Stop: time.Minute, Kill: time.Minute}})
		n.tell(t, order{Spawn: childArgv("+", "name=kin", "setsid")})
		all := n.out.ups(t, 2)
		n.guard.kill(t, syscall.SIGSTOP)
		n.kill(t, syscall.SIGKILL)
		n.awaitGone(t, "node")
		if left, err := guard.KillOrphans(dir, time.Second); err != nil || len(left) > 0 {
			t.Errorf("KillOrphans: %v, %v; want nothing left", left, err)
		}
		n.guard.awaitGone(t, "guard")
		for name, p := range all {
			if !p.gone(0) {
				t.Errorf("%s lives", name)
			}
		}
	})
}

// While a node is alive, no other process takes its data directory or kills its commands.
func TestProcess_DataDirInUse(t *testing.T) {
	dir := t.TempDir()
	n := startNode(t, dir)
	n.tell(t, order{Feed: &feedOrder{Stop: time.Minute, Kill: time.Minute}})
	child := n.child(t)
	if _, err := guard.KillOrphans(dir, time.Minute); !errors.Is(err, guard.ErrFolderInUse) {
		t.Errorf("KillOrphans: %v, want ErrFolderInUse", err)
	}
	if _, err := guard.Start(guard.Config{Dir: dir}); !errors.Is(err, guard.ErrFolderInUse) {
		t.Errorf("Start: %v, want ErrFolderInUse", err)
	}
	if child.gone(0) || n.guard.gone(0) {
		t.Error("something was killed")
	}
}

// A copy of a data directory does not claim the original's commands.
func TestProcess_CopiedDataDir(t *testing.T) {
	dir, twin := t.TempDir(), t.TempDir()
	n := startNode(t, dir)
	n.tell(t, order{Feed: &feedOrder{Stop: time.Minute, Kill: time.Minute}})
	child := n.child(t)
	for _, name := range []string{"guard.lock", "runs"} {
		b, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(twin, name), b, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if left, err := guard.KillOrphans(twin, time.Second); err != nil || len(left) > 0 {
		t.Errorf("KillOrphans of the copy: %v, %v", left, err)
	}
	if child.gone(0) {
		t.Error("the original's command was killed")
	}
}

// Records from another pid namespace and a damaged file are reported, because they cannot be
// proved dead.
func TestKillOrphans_NoProof(t *testing.T) {
	dir := t.TempDir()
	if left, err := guard.KillOrphans(dir, 0); err != nil || len(left) > 0 {
		t.Errorf("a data directory without a guard: %v, %v", left, err)
	}
	g := start(t, guard.Config{Dir: dir})
	g.Close(context.Background())
	runs := filepath.Join(dir, "runs")
	head, err := os.ReadFile(runs)
	if err != nil {
		t.Fatal(err)
	}
	write := func(lines string) {
		t.Helper()
		if err := os.WriteFile(runs, []byte(string(head)+lines), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	look := func() []guard.Orphan {
		t.Helper()
		left, err := guard.KillOrphans(dir, 0)
		if err != nil {
			t.Fatal(err)
		}
		return left
	}
	foreign := `{"run":1,"namespace":1,"pgid":77,"start":5,"sid":70,"key":"k","token":9}` + "\n"
	write(foreign)
	for range 2 { // the result is stable
		left := look()
		if len(left) != 1 || left[0].Key != "k" || left[0].Token != 9 || left[0].PGID != 77 {
			t.Errorf("foreign record: %v", left)
		}
	}
	// The record expires once no session of its time can be left.
	write(fmt.Sprintf(`{"run":1,"namespace":1,"pgid":77,"start":5,"unseen":%d}`+"\n", max(1, guard.BootTime()-11*time.Minute)))
	if left := look(); guard.BootTime() > 12*time.Minute && len(left) != 0 {
		t.Errorf("old foreign record: %v", left)
	}
	write(foreign + `{"end":1}` + "\n")
	if left := look(); len(left) != 0 {
		t.Errorf("ended run: %v", left)
	}
	write(`{"run":1,"namespace":1,"pg`)
	if left := look(); len(left) != 0 {
		t.Errorf("torn last line: %v", left)
	}
	write("rubbish\n" + foreign)
	if left := look(); len(left) != 1 || !strings.Contains(left[0].Reason, "damaged") {
		t.Errorf("damaged file: %v", left)
	}
}

// A process that reused a recorded PID is not killed, nor are the members of its Unix session.
func TestKillOrphans_ReusedPID(t *testing.T) {
	dir := t.TempDir()
	g := start(t, guard.Config{Dir: dir})
	g.Close(context.Background())
	out := newOutput(t)
	cmd := exec.Command("/proc/self/exe", "stand-in", "child", "+", "name=member")
	cmd.Stdout = out.w
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	all := out.ups(t, 2)
	bystander := all["child"]
	defer func() { bystander.kill(t, syscall.SIGKILL); cmd.Wait() }()
	var st unix.Stat_t
	if err := unix.Stat("/proc/self/ns/pid", &st); err != nil {
		t.Fatal(err)
	}
	f, err := os.OpenFile(filepath.Join(dir, "runs"), os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		t.Fatal(err)
	}
	fmt.Fprintf(f, `{"run":1,"namespace":%d,"pgid":%d,"start":5,"sid":%d}`+"\n", st.Ino, bystander.pid, bystander.pid)
	fmt.Fprintf(f, `{"run":2,"namespace":%d,"start":5,"sid":%d}`+"\n", st.Ino, bystander.pid)
	f.Close()
	if left, err := guard.KillOrphans(dir, time.Second); err != nil || len(left) > 0 {
		t.Errorf("KillOrphans: %v, %v", left, err)
	}
	if bystander.gone(0) || all["member"].gone(0) {
		t.Error("a bystander was killed")
	}
}

// If node, guard and watchdog die before a command's process group is recorded, its first
// record finds a descendant that has neither a parent nor the mark.
func TestProcess_KillOrphans_FirstRecordOnly(t *testing.T) {
	dir := t.TempDir()
	n := startNode(t, dir)
	n.tell(t, newCloserServer(t, "closed").feed(time.Minute))
	n.tell(t, order{Spawn: childArgv("+", "name=kin", "wipe")})
	kin := n.out.ups(t, 2)["kin"]
	all := []process{n.watchdog(t), n.process, n.guard}
	for _, sig := range []syscall.Signal{syscall.SIGSTOP, syscall.SIGKILL} {
		for _, p := range all {
			p.kill(t, sig)
		}
	}
	n.guard.awaitGone(t, "guard")
	n.awaitGone(t, "node")
	runs := filepath.Join(dir, "runs")
	b, err := os.ReadFile(runs)
	if err == nil {
		err = os.WriteFile(runs, bytes.Join(bytes.SplitAfter(b, []byte("\n"))[:2], nil), 0o600)
	}
	if err != nil || kin.gone(0) {
		t.Fatalf("error %v; the descendant is gone: %v", err, kin.gone(0))
	}
	if left, err := guard.KillOrphans(dir, waitTimeout); err != nil || len(left) > 0 || !kin.gone(0) {
		t.Errorf("KillOrphans: %v, %v; the descendant is gone: %v", left, err, kin.gone(0))
	}
}

// Paths that are not UTF-8 reach the guard unchanged: the data directory, and the socket through
// which it closes the session.
func TestProcess_PathsKeepTheirBytes(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "caf\xe9")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	start(t, guard.Config{Dir: dir})
	if _, err := os.Stat(filepath.Join(dir, "runs")); err != nil {
		t.Error(err)
	}
	want := guard.Session{ID: "s", TTL: time.Second, HTTP: &guard.HTTP{Addr: dir + "/socket"}}
	if got, err := guard.SendSession(want); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
}

// A command runs only with its record on disk, and the record is removed when it exits.
func TestProcess_RunsFile(t *testing.T) {
	dir := t.TempDir()
	g := start(t, guard.Config{Dir: dir})
	runs := filepath.Join(dir, "runs")
	out := newOutput(t)
	p := spawn(t, g, guard.Spec{Argv: []string{"sh", "-c", "cat " + runs + "; exec sleep 60"}, Stdout: out.w, Key: "singleton:mail", Token: 12})
	out.line(t) // header
	if got, want := out.line(t), fmt.Sprintf(`"sid":%d,`, g.PID()); !strings.Contains(got, want) || !strings.Contains(got, `"key":"singleton:mail","token":12`) {
		t.Errorf("the command read %s in the runs file, want %s", got, want)
	}
	for end := time.Now().Add(waitTimeout); ; awaitBoot(t, guard.BootTime()+time.Millisecond) {
		if b, _ := os.ReadFile(runs); bytes.Contains(b, fmt.Appendf(nil, `"pgid":%d,`, p.PID())) {
			break
		} else if time.Now().After(end) {
			t.Fatalf("the runs file lacks process group %d: %s", p.PID(), b)
		}
	}
	p.Stop(-1)
	wait(t, p)
	g.Close(t.Context())
	b, err := os.ReadFile(runs)
	if err != nil {
		t.Fatal(err)
	}
	if bytes.Count(b, []byte("\n")) > 3 {
		t.Errorf("the runs file keeps what is over: %s", b)
	}
	if left, err := guard.KillOrphans(dir, 0); err != nil || len(left) > 0 {
		t.Errorf("KillOrphans after Close: %v, %v", left, err)
	}
}

// No command starts if its record cannot be written.
func TestProcess_FullDisk(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("mounting a small file system needs root")
	}
	dir := t.TempDir()
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "size=64k"); err != nil {
		t.Skipf("mount: %v", err)
	}
	defer unix.Unmount(dir, unix.MNT_DETACH)
	g := start(t, guard.Config{Dir: dir})
	if err := os.WriteFile(filepath.Join(dir, "ballast"), make([]byte, 1<<20), 0o600); err == nil {
		t.Skip("the small file system is not small")
	}
	// What is left of the file's page takes a few records.
	var alive []*guard.Process
	var err error
	for range 40 {
		var p *guard.Process
		if p, err = g.Spawn(t.Context(), guard.Spec{Argv: childArgv(), Key: strings.Repeat("k", 400)}); err != nil {
			break
		}
		alive = append(alive, p)
	}
	for _, p := range alive {
		p.Stop(-1)
		wait(t, p)
	}
	if !errors.Is(err, guard.ErrRecord) {
		t.Fatalf("Spawn on a full disk: %v, want ErrRecord", err)
	}
	os.Remove(filepath.Join(dir, "ballast"))
	wait(t, spawn(t, g, guard.Spec{Argv: []string{"true"}}))
}
