package server

import (
	"math"
	"os"
	"runtime/debug"
	"syscall"
	"time"
)

// followDataLimit keeps the garbage collector's soft limit at 60% of the process's limit on data
// until stopped is closed. The collector would otherwise let garbage take the process over that
// limit, which also counts fragments and thread stacks. GOMEMLIMIT takes precedence.
func followDataLimit(stopped <-chan struct{}) {
	if os.Getenv("GOMEMLIMIT") != "" {
		return
	}
	tick := time.NewTicker(time.Second) // prlimit can change the limit of a running process
	defer tick.Stop()
	for current := uint64(math.MaxUint64); ; {
		var limit syscall.Rlimit
		if syscall.Getrlimit(syscall.RLIMIT_DATA, &limit) == nil && limit.Cur != current {
			current = limit.Cur
			debug.SetMemoryLimit(int64(min(current/10*6, math.MaxInt64)))
		}
		select {
		case <-tick.C:
		case <-stopped:
			return
		}
	}
}
