//go:build linux

package guard_test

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

	"github.com/miwnode/miwnode/internal/guard"
)

// start makes this test process a node with a guard, fed for a minute.
func start(t *testing.T, cfg guard.Config) *guard.Guard {
	t.Helper()
	cfg.Stderr = logWriter(t)
	g, err := guard.Start(cfg)
	if err != nil {
		t.Fatal(err)
	}
	proc := watch(t, g.PID())
	t.Cleanup(func() {
		if err := g.Close(context.Background()); err != nil {
			t.Errorf("Close: %v", err)
		}
		proc.awaitGone(t, "guard")
	})
	feed(t, g, time.Minute, time.Minute)
	return g
}

func feed(t *testing.T, g *guard.Guard, stop, kill time.Duration) {
	t.Helper()
	now := guard.BootTime()
	if err := g.Feed(guard.Feed{StopAt: now + stop, KillAt: now + kill}); err != nil {
		t.Fatal(err)
	}
}

func spawn(t *testing.T, g *guard.Guard, s guard.Spec) *guard.Process {
	t.Helper()
	p, err := g.Spawn(t.Context(), s)
	if err != nil {
		t.Fatalf("spawn %v: %v", s.Argv, err)
	}
	return p
}

func wait(t *testing.T, p *guard.Process) guard.Status {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	s, err := p.Wait(ctx)
	if err != nil {
		t.Fatalf("command %d did not end: %v", p.PID(), err)
	}
	return s
}

// The caller gets the command's exit code as a shell would report it.
func TestProcess_ExitCode(t *testing.T) {
	g := start(t, guard.Config{})
	plain := filepath.Join(t.TempDir(), "plain")
	if err := os.WriteFile(plain, []byte("no program"), 0o600); err != nil {
		t.Fatal(err)
	}
	noInterpreter := filepath.Join(t.TempDir(), "script")
	if err := os.WriteFile(noInterpreter, []byte("#!/no/such/interpreter\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	for _, test := range []struct {
		argv []string
		want int
		is   error
	}{
		{childArgv("exit=0"), 0, nil},
		{childArgv("exit=3"), 3, nil},
		{childArgv("die=9"), 137, nil},
		{childArgv("die=15"), 143, nil},
		{[]string{"sh", "-c", "exit 41"}, 41, nil},
		{[]string{plain}, 126, guard.ErrNotExecutable},
		{[]string{t.TempDir()}, 126, guard.ErrNotExecutable},
		{[]string{noInterpreter}, 126, guard.ErrNotExecutable},
		{[]string{"/no/such/command"}, 127, guard.ErrNotFound},
		{[]string{"no-such-command-anywhere"}, 127, guard.ErrNotFound},
	} {
		p, err := g.Spawn(t.Context(), guard.Spec{Argv: test.argv})
		got := guard.ExitCode(err)
		if err == nil {
			got = wait(t, p).ExitCode()
		}
		if test.argv[0] == noInterpreter && !strings.Contains(fmt.Sprint(err), "its interpreter was not found") {
			t.Errorf("the error does not name the cause: %v", err)
		}
		if got != test.want || !errors.Is(err, test.is) {
			t.Errorf("%v: code %d, error %v; want %d, %v", test.argv, got, err, test.want, test.is)
		}
	}
}

// A command gets exactly what its Spec describes.
func TestProcess_Spec(t *testing.T) {
	g := start(t, guard.Config{})
	dir, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	out, errs := newOutput(t), newOutput(t)
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	p := spawn(t, g, guard.Spec{
		Argv: childArgv("env=MIW_TOKEN", "env=MIW_GUARD_ROLE", "dir", "fds", "echo", "exit=0"),
		Env:  []string{"MIW_TOKEN=7", "GOMEMLIMIT=off", "MIW_GUARD_ROLE=guard"}, Dir: dir, Stdin: r, Stdout: out.w, Stderr: errs.w,
	})
	fmt.Fprintln(w, "hello")
	w.Close()
	for _, want := range []string{"env MIW_TOKEN=7", "dir " + dir, "fd 0 pipe", "fd 1 pipe", "fd 2 pipe", fmt.Sprintf("up child %d", p.PID()), "echo hello"} {
		if got := out.line(t); !strings.HasPrefix(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	if got := errs.line(t); got != "stdin ended" {
		t.Errorf("stderr says %q", got)
	}
	if s := wait(t, p); s != (guard.Status{Reason: guard.ReasonExited}) {
		t.Errorf("status %+v, want code 0 by itself", s)
	}
	if err := p.Signal(syscall.SIGTERM); !errors.Is(err, os.ErrProcessDone) {
		t.Errorf("Signal after the end: %v, want os.ErrProcessDone", err)
	}
}

// Ensure an environment that would break a Go program's runtime reaches the command as it is.
func TestProcess_HostileEnvironment(t *testing.T) {
	g := start(t, guard.Config{})
	out := newOutput(t)
	p := spawn(t, g, guard.Spec{Argv: []string{"/bin/sh", "-c", `echo "$GOMEMLIMIT $GODEBUG"`}, Env: []string{"GOMEMLIMIT=rubbish", "GODEBUG=rubbish"}, Stdout: out.w})
	if got, want := out.line(t), "rubbish rubbish"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	wait(t, p)
}

// Ensure a big environment and many arguments pass.
func TestProcess_BigEnvironment(t *testing.T) {
	g := start(t, guard.Config{})
	env := []string{"PATH=/bin:/usr/bin"}
	for i := range 20 {
		env = append(env, fmt.Sprintf("V%d=%s", i, strings.Repeat("x", 20_000)))
	}
	out := newOutput(t)
	p := spawn(t, g, guard.Spec{Argv: []string{"sh", "-c", "echo ${#V19}"}, Env: env, Stdout: out.w})
	if got := out.line(t); got != "20000" {
		t.Errorf("got %q, want 20000", got)
	}
	wait(t, p)
}

// Stop ends a command and its descendants with SIGTERM, then SIGKILL for those that ignore it.
func TestProcess_Stop(t *testing.T) {
	g := start(t, guard.Config{})
	for _, test := range []struct {
		name   string
		modes  []string
		count  int
		budget time.Duration
		want   guard.Status
	}{
		{"minds TERM", []string{"term=5"}, 1, time.Minute, guard.Status{Code: 5, Reason: guard.ReasonStopped}},
		{"dies of TERM", nil, 1, time.Minute, guard.Status{Code: -1, Signal: syscall.SIGTERM, Reason: guard.ReasonStopped}},
		{"ignores TERM", []string{"ignore-term"}, 1, 100 * time.Millisecond, guard.Status{Code: -1, Signal: syscall.SIGKILL, Reason: guard.ReasonStopped, Killed: true}},
		{"at once", []string{"term=5"}, 1, -1, guard.Status{Code: -1, Signal: syscall.SIGKILL, Reason: guard.ReasonStopped, Killed: true}},
		{"with descendants that mind", []string{"term=5", "+", "name=a", "+", "name=b", "setsid", "+", "name=c", "setsid", "orphan", "+", "name=d", "setsid", "orphan", "wipe"}, 5, time.Minute, guard.Status{Code: 5, Reason: guard.ReasonStopped}},
		{"with descendants that do not", []string{"term=5", "+", "name=a", "ignore-term", "+", "name=b", "setsid", "ignore-term", "+", "name=c", "setsid", "orphan", "wipe", "ignore-term"}, 4, 200 * time.Millisecond, guard.Status{Code: 5, Reason: guard.ReasonStopped, Killed: true}},
	} {
		t.Run(test.name, func(t *testing.T) {
			out := newOutput(t)
			p := spawn(t, g, guard.Spec{Argv: childArgv(test.modes...), Stdout: out.w})
			all := out.ups(t, test.count)
			if err := p.Stop(test.budget); err != nil {
				t.Fatal(err)
			}
			if s := wait(t, p); s != test.want {
				t.Errorf("status %+v, want %+v", s, test.want)
			}
			for name, c := range all {
				if !c.gone(0) {
					t.Errorf("%s lived when the end was reported", name)
				}
			}
		})
	}
}

// A command gets one SIGTERM, whichever of Signal and Stop comes first. Many programs treat a
// second one as a request to quit at once.
func TestProcess_OneTerm(t *testing.T) {
	g := start(t, guard.Config{})
	ask := func(p *guard.Process) error { return p.Signal(syscall.SIGTERM) }
	stop := func(p *guard.Process) error { return p.Stop(time.Minute) }
	for name, tell := range map[string][2]func(*guard.Process) error{"asked first": {ask, stop}, "stopped first": {stop, ask}} {
		t.Run(name, func(t *testing.T) {
			out := newOutput(t)
			// A shell handles the pending signal with the lower number first.
			script := "trap 'echo term' TERM; trap 'echo last; exit' WINCH; echo up; while :; do sleep 0.02; done"
			p := spawn(t, g, guard.Spec{Argv: []string{"sh", "-c", script}, Stdout: out.w})
			said := out.line(t)
			err := tell[0](p)
			said += " " + out.line(t)
			err = errors.Join(err, tell[1](p), p.Signal(syscall.SIGWINCH))
			if said += " " + out.line(t); said != "up term last" || err != nil {
				t.Errorf("it said %q (%v), want up term last", said, err)
			}
			wait(t, p)
		})
	}
}

// When a wrapper exits on SIGTERM, its child gets no second SIGTERM, and a process started
// since then gets its first.
func TestProcess_OneTerm_Wrapped(t *testing.T) {
	g := start(t, guard.Config{})
	out := newOutput(t)
	const script = `
		late() { sh -c 'trap "echo late; exit" TERM; kill -USR1 $PPID; while :; do sleep 0.02; done' & }
		trap exit USR1; trap : TERM; trap late CONT
		sh -c 'trap "echo term; kill -CONT $PPID" TERM; trap "echo last; exit" WINCH; sleep 0.02; echo up; while :; do sleep 0.02; done' &
		while :; do sleep 0.02; done`
	p := spawn(t, g, guard.Spec{Argv: []string{"sh", "-c", script}, Stdout: out.w, StopBudget: time.Minute})
	said := out.line(t)
	err := p.Signal(syscall.SIGTERM)
	said += " " + out.line(t) + " " + out.line(t)
	err = errors.Join(err, p.Signal(syscall.SIGWINCH))
	if said += " " + out.line(t); said != "up term late last" || err != nil {
		t.Errorf("they said %q (%v), want up term late last", said, err)
	}
	wait(t, p)
}

// A command that was stopped by a signal can still exit gracefully.
func TestProcess_StopWhileSuspended(t *testing.T) {
	g := start(t, guard.Config{})
	out := newOutput(t)
	p := spawn(t, g, guard.Spec{Argv: childArgv("term=5", "+", "name=a", "setsid", "orphan"), Stdout: out.w})
	for _, c := range out.ups(t, 2) {
		c.kill(t, syscall.SIGSTOP)
	}
	p.Stop(time.Minute)
	if s, want := wait(t, p), (guard.Status{Code: 5, Reason: guard.ReasonStopped}); s != want {
		t.Errorf("status %+v, want %+v", s, want)
	}
	out.ended(t)
}

// When a command exits, its descendants are stopped and other commands are not.
func TestProcess_ExitStopsDescendants(t *testing.T) {
	g := start(t, guard.Config{StopBudget: 100 * time.Millisecond})
	bystander, out := newOutput(t), newOutput(t)
	other := spawn(t, g, guard.Spec{Argv: childArgv("+", "name=kin", "setsid", "orphan"), Stdout: bystander.w})
	kin := bystander.ups(t, 2)
	p := spawn(t, g, guard.Spec{Argv: childArgv("exit=3", "+", "name=a", "+", "name=b", "ignore-term", "setsid", "+", "name=c", "setsid", "orphan"), Stdout: out.w})
	all := out.ups(t, 4)
	if s, want := wait(t, p), (guard.Status{Code: 3, Reason: guard.ReasonExited, Killed: true}); s != want {
		t.Errorf("status %+v, want %+v", s, want)
	}
	out.ended(t)
	for name, c := range all {
		if !c.gone(0) {
			t.Errorf("%s lived when the end was reported", name)
		}
	}
	for name, c := range kin {
		if c.gone(0) {
			t.Errorf("%s of another command was killed", name)
		}
	}
	other.Stop(-1)
	wait(t, other)
	bystander.ended(t)
}

// Ensure no command starts without a lease, and none runs past it.
func TestProcess_Feed(t *testing.T) {
	g, err := guard.Start(guard.Config{Stderr: logWriter(t)})
	if err != nil {
		t.Fatal(err)
	}
	defer g.Close(context.Background())
	watch(t, g.PID())
	if _, err := g.Spawn(t.Context(), guard.Spec{Argv: childArgv()}); !errors.Is(err, guard.ErrNotFed) {
		t.Errorf("Spawn without a feed: %v, want ErrNotFed", err)
	}
	feed(t, g, time.Minute, time.Minute)
	out := newOutput(t)
	minds := spawn(t, g, guard.Spec{Argv: childArgv("term=5"), Stdout: out.w})
	stubborn := spawn(t, g, guard.Spec{Argv: childArgv("ignore-term"), Stdout: out.w})
	out.line(t)
	out.line(t)
	feed(t, g, time.Millisecond, 300*time.Millisecond)
	if s, want := wait(t, minds), (guard.Status{Code: 5, Reason: guard.ReasonDeadline}); s != want {
		t.Errorf("status %+v, want %+v", s, want)
	}
	// A late renewal does not save a command that is already stopping.
	feed(t, g, time.Minute, time.Minute)
	if s, want := wait(t, stubborn), (guard.Status{Code: -1, Signal: syscall.SIGKILL, Reason: guard.ReasonDeadline, Killed: true}); s != want {
		t.Errorf("status %+v, want %+v", s, want)
	}
	feed(t, g, time.Nanosecond, time.Minute)
	if _, err := g.Spawn(t.Context(), guard.Spec{Argv: childArgv()}); !errors.Is(err, guard.ErrNotFed) {
		t.Errorf("Spawn after StopAt: %v, want ErrNotFed", err)
	}
	for _, f := range []guard.Feed{{}, {StopAt: 2, KillAt: 1}, {StopAt: 1, KillAt: 2, Session: &guard.Session{}}} {
		if err := g.Feed(f); err == nil {
			t.Errorf("Feed(%+v) was taken", f)
		}
	}
}

// A canceled Spawn leaves no command.
func TestProcess_SpawnCanceled(t *testing.T) {
	g := start(t, guard.Config{})
	out := newOutput(t)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := g.Spawn(ctx, guard.Spec{Argv: childArgv("ignore-term"), Stdout: out.w}); !errors.Is(err, context.Canceled) {
		t.Errorf("Spawn: %v, want context.Canceled", err)
	}
	out.ended(t)
}

// Fifty concurrent commands start and exit independently.
func TestProcess_FiftyConcurrentCommands(t *testing.T) {
	for _, dir := range []string{"", t.TempDir()} {
		g := start(t, guard.Config{Dir: dir})
		out := newOutput(t)
		began := time.Now()
		var wg sync.WaitGroup
		count := pick(20, 50)
		for i := range count {
			wg.Go(func() {
				p, err := g.Spawn(t.Context(), guard.Spec{Argv: []string{"sh", "-c", fmt.Sprintf("echo %d; exit %d", i, i)}, Stdout: out.w})
				if err != nil {
					t.Errorf("spawn %d: %v", i, err)
					return
				}
				if s := wait(t, p); s != (guard.Status{Code: i, Reason: guard.ReasonExited}) {
					t.Errorf("command %d: %+v", i, s)
				}
			})
		}
		wg.Wait()
		t.Logf("%d commands started and ended in %v", count, time.Since(began))
		out.ended(t)
	}
}

// Ensure Close leaves no process, whatever runs.
func TestProcess_Close(t *testing.T) {
	g := start(t, guard.Config{Dir: t.TempDir(), StopBudget: 100 * time.Millisecond})
	out := newOutput(t)
	p := spawn(t, g, guard.Spec{Argv: childArgv("+", "name=a", "ignore-term", "setsid"), Stdout: out.w})
	all := out.ups(t, 2)
	proc := watch(t, g.PID())
	if err := g.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	if !proc.gone(0) {
		t.Error("the guard lives after Close")
	}
	for name, c := range all {
		if !c.gone(0) {
			t.Errorf("%s lives after Close", name)
		}
	}
	if s := wait(t, p); s.Reason != guard.ReasonStopped {
		t.Errorf("status %+v, want stopped", s)
	}
	out.ended(t)
	if _, err := g.Spawn(t.Context(), guard.Spec{Argv: childArgv()}); !errors.Is(err, guard.ErrClosed) {
		t.Errorf("Spawn after Close: %v, want ErrClosed", err)
	}
	if err := g.Feed(guard.Feed{StopAt: 1, KillAt: 1}); !errors.Is(err, guard.ErrClosed) {
		t.Errorf("Feed after Close: %v, want ErrClosed", err)
	}
}

// Close with a short deadline kills the commands and leaves no process.
func TestProcess_CloseCanceled(t *testing.T) {
	g := start(t, guard.Config{StopBudget: time.Hour})
	out := newOutput(t)
	spawn(t, g, guard.Spec{Argv: childArgv("ignore-term", "+", "name=a", "ignore-term", "setsid"), Stdout: out.w})
	out.ups(t, 2)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := g.Close(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("Close: %v, want context.Canceled", err)
	}
	out.ended(t)
}

// Neither the node nor its guard leaks descriptors, however the commands end.
func TestProcess_Descriptors(t *testing.T) {
	if raceEnabled {
		t.Skip("counts no races, and takes long with the race detector")
	}
	g := start(t, guard.Config{Dir: t.TempDir()})
	round := func() {
		for _, s := range []guard.Spec{{Argv: childArgv("exit=0"), Stdin: os.Stdin, Stderr: os.Stderr}, {Argv: []string{"/no/such/command"}, Stderr: os.Stderr}, {Argv: []string{"true"}, Dir: "/no/such/directory"}} {
			if p, err := g.Spawn(t.Context(), s); err == nil {
				wait(t, p)
			}
		}
	}
	round()
	ours, theirs := fds(t, os.Getpid()), fds(t, g.PID())
	for range 6 {
		round()
	}
	// Six rounds of three commands leak at least six descriptors. A scan of /proc may be in
	// progress.
	if now := fds(t, os.Getpid()); len(now) > len(ours)+5 {
		t.Errorf("the node has\n%s\nand had\n%s", strings.Join(now, "\n"), strings.Join(ours, "\n"))
	}
	if now := fds(t, g.PID()); len(now) > len(theirs)+5 {
		t.Errorf("the guard has\n%s\nand had\n%s", strings.Join(now, "\n"), strings.Join(theirs, "\n"))
	}
}

// fds lists what a process has open.
func fds(t *testing.T, pid int) (open []string) {
	t.Helper()
	dir := fmt.Sprintf("/proc/%d/fd/", pid)
	list, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range list {
		target, _ := os.Readlink(dir + e.Name())
		open = append(open, e.Name()+" "+target)
	}
	return open
}

// Ensure the guard is small.
func TestProcess_Memory(t *testing.T) {
	if raceEnabled {
		t.Skip("the race detector is not small")
	}
	g := start(t, guard.Config{})
	for range 20 {
		wait(t, spawn(t, g, guard.Spec{Argv: []string{"true"}}))
	}
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/smaps_rollup", g.PID()))
	if err != nil {
		t.Skip(err)
	}
	var rss, anon int
	for line := range strings.Lines(string(b)) {
		fmt.Sscanf(line, "Rss: %d", &rss)
		fmt.Sscanf(line, "Anonymous: %d", &anon)
	}
	t.Logf("resident %.1f MB, of which the guard's own %.1f MB", float64(rss)/1024, float64(anon)/1024)
	if rss > 30<<10 {
		t.Errorf("resident %d kB", rss)
	}
}

// Ensure a guard that stays gives back the memory of its startup.
func TestProcess_Shrinks(t *testing.T) {
	if raceEnabled {
		t.Skip("the race detector is not small")
	}
	g := start(t, guard.Config{})
	for end := guard.BootTime() + waitTimeout; ; awaitBoot(t, guard.BootTime()+20*time.Millisecond) {
		b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", g.PID()))
		var rss, peak int
		for line := range strings.Lines(string(b)) {
			fmt.Sscanf(line, "VmRSS: %d", &rss)
			fmt.Sscanf(line, "VmHWM: %d", &peak)
		}
		if rss < peak-1<<10 {
			return
		}
		if guard.BootTime() > end {
			t.Fatalf("resident %d kB, and at most %d kB", rss, peak)
		}
	}
}

// Start reports why it fails.
func TestStart_Refused(t *testing.T) {
	if _, err := guard.Start(guard.Config{StopBudget: -1, LeftoverTimeout: -1}); err == nil || !strings.Contains(err.Error(), "StopBudget") || !strings.Contains(err.Error(), "LeftoverTimeout") {
		t.Errorf("got %v, want both fields named", err)
	}
	if _, err := guard.Start(guard.Config{Dir: "/no/such/directory", Stderr: logWriter(t)}); !errors.Is(err, os.ErrNotExist) && (err == nil || !strings.Contains(err.Error(), "no such file")) {
		t.Errorf("got %v, want no such file", err)
	}
	g := start(t, guard.Config{})
	for _, s := range []guard.Spec{{}, {Argv: []string{""}}, {Argv: []string{"a\x00b"}}, {Argv: []string{"a"}, Env: []string{"A=\x00"}}, {Argv: []string{"a"}, StopBudget: -1}} {
		if _, err := g.Spawn(t.Context(), s); err == nil {
			t.Errorf("Spawn(%+v) was taken", s)
		}
	}
}

// os.Pipe returns non-blocking files, on which a burst of output fails with EAGAIN.
func TestProcess_PipesAreBlocking(t *testing.T) {
	g := start(t, guard.Config{})
	stdin, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	defer stdin.Close()
	p := spawn(t, g, guard.Spec{Argv: []string{"cat"}, Stdin: stdin, Stdout: newOutput(t).w, Stderr: newOutput(t).w})
	for fd := range 3 {
		info, err := os.ReadFile(fmt.Sprintf("/proc/%d/fdinfo/%d", p.PID(), fd))
		if err != nil {
			t.Fatalf("cat must wait for input: %v", err)
		}
		var pos, flags int
		if _, err := fmt.Sscanf(string(info), "pos: %d\nflags: %o", &pos, &flags); err != nil || flags&syscall.O_NONBLOCK != 0 {
			t.Errorf("descriptor %d has flags %#o (error %v), want no O_NONBLOCK", fd, flags, err)
		}
	}
}
