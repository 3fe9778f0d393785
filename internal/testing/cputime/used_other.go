//go:build !unix

package cputime

import (
	"testing"
	"time"
)

// Used skips the benchmark.
func Used(tb testing.TB) time.Duration {
	tb.Skip("CPU time is measured only on Unix")
	return 0
}
