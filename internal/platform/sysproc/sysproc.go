// Package sysproc provides the process control of torture and bench in a form that compiles on
// every system.
package sysproc

import "os"

// Kill kills the process with the given PID, if it still exists.
func Kill(pid int) {
	if p, err := os.FindProcess(pid); err == nil {
		_ = p.Kill() // it may have exited already
		_ = p.Release()
	}
}
