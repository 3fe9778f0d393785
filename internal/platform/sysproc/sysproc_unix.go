//go:build unix

package sysproc

import "syscall"

// The signals that pause and resume a process.
const (
	SIGSTOP = syscall.SIGSTOP
	SIGCONT = syscall.SIGCONT
)

// NewGroup returns the attributes that start a process in its own process group, so that it does
// not receive the terminal's signals.
func NewGroup() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }

// Gone reports whether it is certain that no process has the given PID.
func Gone(pid int) bool { return syscall.Kill(pid, 0) == syscall.ESRCH }
