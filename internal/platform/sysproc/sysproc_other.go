//go:build !unix

package sysproc

import "syscall"

// These signals do not exist on this system, so sending them fails.
const (
	SIGSTOP = syscall.Signal(-1)
	SIGCONT = syscall.Signal(-2)
)

// NewGroup returns nil: this system has no Unix process groups.
func NewGroup() *syscall.SysProcAttr { return nil }

// Gone returns false: it cannot be certain on this system.
func Gone(int) bool { return false }
