//go:build !linux

package transport

import "syscall"

// control keeps the system's default timeouts.
func control(string, string, syscall.RawConn) error { return nil }
