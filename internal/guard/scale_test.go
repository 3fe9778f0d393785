//go:build linux

package guard_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/miwnode/miwnode/internal/guard"
)

// The watchdog of a guard with many commands can be replaced, although their announcements do
// not fit in its socket one by one.
func TestProcess_ManyCommands_WatchdogReplaced(t *testing.T) {
	srv := newCloserServer(t, "closed")
	n := startNode(t, t.TempDir())
	n.tell(t, srv.feed(time.Minute))
	const count = 300
	for range count {
		// Only its process group identifies the child.
		n.tell(t, order{Spawn: []string{"env", "-i", "/bin/sh", "-c", "sleep 100 & echo up; wait"}})
		n.out.line(t)
	}
	old := n.watchdog(t)
	old.kill(t, syscall.SIGKILL)
	old.awaitGone(t, "watchdog")
	for end := time.Now().Add(waitTimeout); len(childrenOf(n.guard.pid, "miw-watch")) == 0 && time.Now().Before(end); {
		awaitBoot(t, guard.BootTime()+10*time.Millisecond)
	}
	n.watchdog(t)
	n.child(t) // a command starts only after the watchdog was sent all runs
	n.kill(t, syscall.SIGSTOP)
	n.guard.kill(t, syscall.SIGKILL)
	n.kill(t, syscall.SIGKILL)
	n.out.ended(t)
}

// At a deadline, many commands yield the CPU to the guard that still has to signal the others.
func TestProcess_ManyCommands_LowerPriority(t *testing.T) {
	g := start(t, guard.Config{})
	out := newOutput(t)
	const count = 40
	for range count {
		spawn(t, g, guard.Spec{Argv: []string{"sh", "-c", `before=$(nice); trap 'echo $(($(nice) - before)); exit' TERM; sleep 100 & echo up; wait`}, Stdout: out.w})
		out.line(t)
	}
	feed(t, g, time.Millisecond, time.Minute)
	for range count {
		if got := out.line(t); got != "4" { // 1.25^4 is about 40/16
			t.Fatalf("the nice value rose by %s, want 4", got)
		}
	}
	feed(t, g, time.Millisecond, time.Millisecond)
}

// A descendant outside the group gets SIGTERM even if its parent dies of that signal while the
// guard is looking for it.
func TestProcess_ManyCommands_TermReachesNewOrphans(t *testing.T) {
	g := start(t, guard.Config{})
	out := newOutput(t)
	const count = 30
	env := append(os.Environ(), `INNER=trap 'echo term' TERM; sleep 100 & echo up; wait`)
	for range count {
		spawn(t, g, guard.Spec{Argv: []string{"sh", "-c", `trap : TERM; sh -c 'setsid sh -c "$INNER" & wait'; exec sleep 100`}, Env: env, Stdout: out.w})
		out.line(t)
	}
	feed(t, g, time.Millisecond, time.Minute)
	for range count {
		out.line(t)
	}
	feed(t, g, time.Millisecond, time.Millisecond)
}

// A guard can run more commands than it may have descriptors, and still notices their exits.
func TestProcess_ManyCommands_FewDescriptors(t *testing.T) {
	g := start(t, guard.Config{})
	if err := unix.Prlimit(g.PID(), unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: 40, Max: 40}, nil); err != nil {
		t.Fatal(err)
	}
	var all []*guard.Process
	for range 50 {
		all = append(all, spawn(t, g, guard.Spec{Argv: []string{"sleep", "100"}, Stderr: os.Stderr}))
	}
	for _, p := range all {
		syscall.Kill(p.PID(), syscall.SIGTERM)
		if s := wait(t, p); s.Reason != guard.ReasonExited {
			t.Errorf("status %+v, want exited", s)
		}
	}
}

// The node spares a guard that does not respond because it is waiting for the CPU, but not for long.
func TestGuard_BusyIsNotHung(t *testing.T) {
	for killAt, want := range map[time.Duration]bool{time.Minute: false, -time.Minute: true} {
		busy := exec.Command("sh", "-c", "echo up; while :; do :; done")
		out := newOutput(t)
		busy.Stdout = out.w
		if err := busy.Start(); err != nil {
			t.Fatal(err)
		}
		out.line(t)
		if got := guard.KillsSilentGuard(busy, guard.BootTime()+killAt); got != want {
			t.Errorf("KillAt in %v: killed is %v, want %v", killAt, got, want)
		}
		busy.Process.Kill()
		busy.Wait()
	}
}

// A program on a file system that does not respond blocks only its own start.
func TestProcess_BlockedProgram(t *testing.T) {
	g := start(t, guard.Config{})
	path := filepath.Join(t.TempDir(), "program")
	if err := os.WriteFile(path, []byte("#!/bin/sh\nexit 3\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	// A write lease blocks every open of the file, including that of an exec.
	lease := func(cmd, arg uintptr) (uintptr, syscall.Errno) {
		got, _, errno := syscall.Syscall(syscall.SYS_FCNTL, f.Fd(), cmd, arg)
		return got, errno
	}
	if _, errno := lease(syscall.F_SETLEASE, syscall.F_WRLCK); errno != 0 {
		t.Skipf("file lease: %v", errno)
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	defer lease(syscall.F_SETLEASE, syscall.F_UNLCK)
	wg.Go(func() {
		if p, err := g.Spawn(t.Context(), guard.Spec{Argv: []string{path}}); err != nil || wait(t, p).Code != 3 {
			t.Errorf("the blocked program did not run in the end: %v", err)
		}
	})
	for state := uintptr(syscall.F_WRLCK); state == syscall.F_WRLCK; state, _ = lease(syscall.F_GETLEASE, 0) {
		awaitBoot(t, guard.BootTime()+time.Millisecond) // until an open is blocked
	}
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	if _, err := g.Spawn(ctx, guard.Spec{Argv: []string{"true"}}); err != nil {
		t.Errorf("another command: %v", err)
	}
}

// BenchmarkCommands reports the time per command to start and to stop many of them, under a
// guard and directly with os/exec. A cost that is linear in their number is the same per command.
func BenchmarkCommands(b *testing.B) {
	for _, kind := range []struct {
		name string
		argv []string
	}{{"program", []string{"sleep", "1000"}}, {"script", []string{"sh", "-c", "sleep 1000; :"}}} {
		for _, count := range []int{100, 300, 1000} {
			b.Run(fmt.Sprintf("%s/%d/direct", kind.name, count), func(b *testing.B) {
				measure(b, count, func() (stop func() error, err error) {
					cmd := exec.Command(kind.argv[0], kind.argv[1:]...)
					cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
					return func() error {
						defer cmd.Wait()
						return syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM)
					}, cmd.Start()
				})
			})
			b.Run(fmt.Sprintf("%s/%d/guard", kind.name, count), func(b *testing.B) {
				g, err := guard.Start(guard.Config{Dir: b.TempDir()})
				if err != nil {
					b.Fatal(err)
				}
				defer g.Close(context.Background())
				g.Feed(guard.Feed{StopAt: guard.BootTime() + time.Hour, KillAt: guard.BootTime() + time.Hour})
				measure(b, count, func() (stop func() error, err error) {
					p, err := g.Spawn(b.Context(), guard.Spec{Argv: kind.argv})
					return func() error {
						defer p.Wait(b.Context())
						return p.Stop(time.Minute)
					}, err
				})
			})
		}
	}
}

// measure starts count commands concurrently, and then stops them concurrently.
func measure(b *testing.B, count int, start func() (stop func() error, err error)) {
	all := func(f func(i int) error) time.Duration {
		began := time.Now()
		var wg sync.WaitGroup
		for i := range count {
			wg.Go(func() {
				if err := f(i); err != nil {
					b.Error(err)
				}
			})
		}
		wg.Wait()
		return time.Since(began)
	}
	var starting, stopping time.Duration
	for b.Loop() {
		stops := make([]func() error, count)
		starting += all(func(i int) (err error) {
			stops[i], err = start()
			return err
		})
		if b.Failed() {
			return
		}
		stopping += all(func(i int) error { return stops[i]() })
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(float64(starting.Microseconds())/float64(b.N*count), "µs/start")
	b.ReportMetric(float64(stopping.Microseconds())/float64(b.N*count), "µs/stop")
}
