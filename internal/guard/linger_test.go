//go:build linux

package guard_test

import (
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/guard"
)

// Descendants finish undisturbed within Linger. Those that take longer are stopped and reported.
func TestProcess_Linger(t *testing.T) {
	g := start(t, guard.Config{})
	out := newOutput(t)
	p := spawn(t, g, guard.Spec{Argv: []string{"sh", "-c", "(sleep 0.1 && echo done) & exit 3"}, Stdout: out.w, Linger: time.Minute})
	if s := wait(t, p); s != (guard.Status{Code: 3, Reason: guard.ReasonExited}) || out.line(t) != "done" || p.StoppedDescendants() != nil {
		t.Errorf("status %+v, stopped %q", s, p.StoppedDescendants())
	}

	p = spawn(t, g, guard.Spec{Argv: childArgv("exit=0", "+", "name=a", "setsid", "orphan", "wipe"), Stdout: out.w, Linger: 100 * time.Millisecond})
	var pid int
	fmt.Sscanf(out.line(t), "up a %d", &pid)
	wait(t, p)
	if got, want := p.StoppedDescendants(), []string{fmt.Sprintf(`"exe" (pid %d)`, pid)}; !slices.Equal(got, want) {
		t.Errorf("stopped %q, want %q", got, want)
	}

	// The descendants of a command that a signal terminated do not linger.
	wait(t, spawn(t, g, guard.Spec{Argv: []string{"sh", "-c", "sleep 100 & kill -9 $$"}, Linger: time.Hour}))
}

// SIGINT ends the linger even if the guard reads it before it has noticed the command's exit.
func TestProcess_Linger_InterruptRightAfterExit(t *testing.T) {
	g := start(t, guard.Config{})
	out := newOutput(t)
	const script = `trap "exit 0" USR1; (echo up; exec sleep 100) & wait`
	p := spawn(t, g, guard.Spec{Argv: []string{"sh", "-c", script}, Stdout: out.w, Linger: time.Hour})
	out.line(t)
	supervisor, command := watch(t, g.PID()), watch(t, p.PID())
	supervisor.kill(t, syscall.SIGSTOP)
	command.kill(t, syscall.SIGUSR1)
	command.awaitGone(t, "command")
	p.Signal(syscall.SIGINT)
	supervisor.kill(t, syscall.SIGCONT)
	wait(t, p)
	if got := p.StoppedDescendants(); len(got) != 1 {
		t.Errorf("stopped %q, want the sleep", got)
	}
}

// After SIGTERM, a program has until Stop or the deadline, although its script exits at once.
// Its handler's own children are left alone, and an orphan outside the group gets SIGTERM too.
func TestProcess_LingerAfterTerm(t *testing.T) {
	const script = `setsid -f sh -c 'trap "echo daemon; exit" TERM; echo up; while :; do sleep 0.02; done' 2>/dev/null
		sh -c 'trap "sleep 0.3 && echo cleaned" TERM; sleep 0.02; echo up; while :; do sleep 0.02; done'; :`
	for reason, end := range map[guard.Reason]func(*guard.Guard, *guard.Process){
		guard.ReasonStopped:  func(_ *guard.Guard, p *guard.Process) { p.Stop(0) },
		guard.ReasonDeadline: func(g *guard.Guard, _ *guard.Process) { feed(t, g, time.Millisecond, 50*time.Millisecond) },
	} {
		g := start(t, guard.Config{StopBudget: 50 * time.Millisecond})
		out := newOutput(t)
		p := spawn(t, g, guard.Spec{Argv: []string{"sh", "-c", script}, Stdout: out.w, LingerAfterTerm: -1})
		out.line(t)
		out.line(t)
		p.Signal(syscall.SIGTERM)
		if got := slices.Sorted(slices.Values([]string{out.line(t), out.line(t)})); !slices.Equal(got, []string{"cleaned", "daemon"}) {
			t.Errorf("got %q, want cleaned and daemon", got)
		}
		end(g, p)
		if s := wait(t, p); s.Reason != reason || !s.Killed {
			t.Errorf("status %+v, want killed, %s", s, reason)
		}
		out.ended(t)
	}
}

// An orphan of unknown origin ends with every command that could have started it, even if
// another command, which lingers, ended first.
func TestProcess_Linger_UnknownOrphan(t *testing.T) {
	g := start(t, guard.Config{StopBudget: 50 * time.Millisecond})
	out := newOutput(t)
	first := spawn(t, g, guard.Spec{Argv: childArgv("term=0"), Stdout: out.w, LingerAfterTerm: -1})
	command := out.up(t)
	second := spawn(t, g, guard.Spec{Argv: childArgv("+", "name=daemon", "setsid", "orphan", "wipe", "say-term"), Stdout: out.w})
	daemon := out.ups(t, 2)["daemon"]
	first.Signal(syscall.SIGTERM)
	command.awaitGone(t, "first command")
	out.line(t) // the daemon got SIGTERM as a possible descendant of the first
	second.Stop(0)
	wait(t, second)
	if !daemon.gone(0) {
		t.Error("the daemon outlived its command")
	}
	wait(t, first)
}
