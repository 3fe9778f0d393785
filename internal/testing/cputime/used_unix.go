//go:build unix

package cputime

import (
	"syscall"
	"testing"
	"time"
)

// Used returns the user and system time of this process so far.
func Used(tb testing.TB) time.Duration {
	var r syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &r); err != nil {
		tb.Fatal(err)
	}
	return time.Duration(r.Utime.Nano() + r.Stime.Nano())
}
