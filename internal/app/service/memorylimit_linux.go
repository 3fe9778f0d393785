package service

import (
	"io/fs"
	"math"
	"os"
	"runtime/debug"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// followMemoryLimits keeps the garbage collector's soft limit below the limits of the process and
// its container until stopped is closed. The collector would otherwise let garbage take the process
// over them. GOMEMLIMIT, or a soft limit that the program sets, takes precedence.
func followMemoryLimits(cgroup fs.FS, stopped <-chan struct{}) {
	if os.Getenv("GOMEMLIMIT") != "" {
		return
	}
	container := uint64(math.MaxUint64)
	for current := int64(math.MaxInt64); ; {
		container = containerLimit(cgroup, container)
		data := syscall.Rlimit{Cur: math.MaxUint64}
		_ = syscall.Getrlimit(syscall.RLIMIT_DATA, &data) // unlimited if unknown
		if next := softLimit(data.Cur, container); next != current {
			if debug.SetMemoryLimit(-1) != current {
				return
			}
			current = next
			debug.SetMemoryLimit(current)
		}
		select {
		case <-time.After(syncutil.UntilTick(time.Second)): // prlimit and a resize change the limits of a running process
		case <-stopped:
			return
		}
	}
}

// softLimit leaves more room below the limit on data, which also counts memory that is not resident.
func softLimit(data, container uint64) int64 {
	return int64(min(data/10*6, container/10*9, math.MaxInt64))
}

// containerLimit returns the memory limit of the root of a cgroup file system of either version. In a
// container, that is the container's own group. It returns previous if it cannot read the limit, as
// when the process is out of descriptors.
func containerLimit(cgroup fs.FS, previous uint64) uint64 {
	for _, name := range []string{"memory.max", "memory/memory.limit_in_bytes"} {
		text, err := fs.ReadFile(cgroup, name)
		if err != nil {
			continue
		}
		// Without a limit, version 2 has "max" and version 1 a number near 2^63.
		if limit, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 62); err == nil {
			return limit
		}
		return math.MaxUint64
	}
	return previous
}
