//go:build linux

package guard

import (
	"os/exec"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// A guard can be stopped between its read of the control socket and its check of the deadlines.
// It must read again before it acts on a deadline that has passed meanwhile.
func TestDeadlinePassesAfterRead(t *testing.T) {
	for name, budget := range map[string]time.Duration{"StopAt": time.Hour, "KillAt": 0} {
		t.Run(name, func(t *testing.T) {
			cmd := exec.Command("sleep", "60")
			cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
			if err := cmd.Start(); err != nil {
				t.Fatal(err)
			}
			defer cmd.Wait()
			defer cmd.Process.Kill()
			wake, err := unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
			if err != nil {
				t.Fatal(err)
			}
			defer unix.Close(wake)
			r := &run{id: 1, pid: cmd.Process.Pid}
			s := &supervisor{control: endpoint{fd: -1}, wake: wake, runs: map[uint64]*run{1: r}, ending: map[uint64]*run{}}

			now := BootTime()
			s.readAt, s.feed = now-time.Millisecond, &feedMessage{StopAt: now, KillAt: now + budget}
			s.advance()
			if r.stopping {
				t.Error("the command is being stopped, although the socket may hold a feed")
			}
			if _, err := unix.Read(wake, make([]byte, 8)); err != nil {
				t.Errorf("the loop was not woken: %v", err)
			}
			s.readControl()
			if s.expiredSinceRead(BootTime()) {
				t.Error("the deadline is postponed a second time")
			}
		})
	}
}
