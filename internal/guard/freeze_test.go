//go:build linux

package guard_test

import (
	"syscall"
	"testing"
	"time"
)

// After a freeze past KillAt, the command is killed at once, whichever process resumes first.
// Its SIGTERM handler never runs beside a successor.
func TestProcess_Frozen(t *testing.T) {
	t.Parallel()
	for _, first := range []string{"command", "node", "guard", "watcher"} {
		t.Run(first+" goes on first", func(t *testing.T) {
			srv := newCloserServer(t, "closed")
			n := startNode(t, t.TempDir())
			n.tell(t, srv.feed(10*time.Second))
			child := n.child(t, "say-term")
			all := map[string]process{"command": child, "node": n.process, "guard": n.guard, "watcher": n.watchdog(t)}
			fed := n.lastFeed(t, srv, time.Second, 1200*time.Millisecond)
			for _, name := range []string{"node", "guard", "watcher", "command"} {
				all[name].kill(t, syscall.SIGSTOP)
			}
			awaitBoot(t, fed+1500*time.Millisecond)
			all[first].kill(t, syscall.SIGCONT)
			for name, p := range all {
				// The process that resumed first may have killed the command by now.
				if err := syscall.Kill(p.pid, syscall.SIGCONT); err != nil && (name != "command" || err != syscall.ESRCH) {
					t.Fatalf("signal continued to the %s: %v", name, err)
				}
			}
			child.awaitGone(t, "command")
			n.tell(t, order{Close: true})
			n.endsWithoutTerm(t)
			srv.none(t)
		})
	}
}

// A guard that resumes after KillAt kills the command before it handles queued messages: a
// Stop with a budget, a signal and a late feed.
func TestProcess_GuardStopped_KillsBeforeQueuedMessages(t *testing.T) {
	t.Parallel()
	srv := newCloserServer(t, "closed")
	n := startNode(t, t.TempDir())
	n.tell(t, srv.feed(10*time.Second))
	child := n.child(t, "say-term")
	fed := n.lastFeed(t, srv, time.Second, time.Second)
	n.watchdog(t).kill(t, syscall.SIGSTOP) // otherwise the watchdog kills the command first
	n.guard.kill(t, syscall.SIGSTOP)
	awaitBoot(t, fed+1100*time.Millisecond)
	n.tell(t, order{Signal: &signalOrder{PID: child.pid, Signal: int(syscall.SIGTERM)}})
	n.tell(t, order{Signal: &signalOrder{PID: child.pid, Stop: time.Minute}})
	n.tell(t, srv.feed(10*time.Second))
	n.guard.kill(t, syscall.SIGCONT)
	child.awaitGone(t, "command")
	n.tell(t, order{Close: true})
	n.endsWithoutTerm(t)
}

// A feed made in time extends the running commands, even if a stopped guard reads it late.
func TestProcess_GuardStopped_FedInTime(t *testing.T) {
	t.Parallel()
	srv := newCloserServer(t, "closed")
	n := startNode(t, t.TempDir())
	n.tell(t, srv.feed(10*time.Second))
	child := n.child(t, "say-term")
	fed := n.lastFeed(t, srv, 3*time.Second, 3*time.Second)
	watchdog := n.watchdog(t)
	watchdog.kill(t, syscall.SIGSTOP)
	n.guard.kill(t, syscall.SIGSTOP)
	n.tell(t, srv.feed(10*time.Second))
	awaitBoot(t, fed+2*time.Second) // the node writes it on a goroutine of its own
	n.kill(t, syscall.SIGSTOP)      // otherwise the node treats the guard as hung
	awaitBoot(t, fed+3100*time.Millisecond)
	n.guard.kill(t, syscall.SIGCONT)
	n.kill(t, syscall.SIGCONT)
	n.child(t) // the guard responds in order, so it has updated its watchdog
	watchdog.kill(t, syscall.SIGCONT)
	n.child(t)
	if child.gone(0) {
		t.Error("the command is gone")
	}
}
