//go:build unix

package transport

import (
	"math"
	"syscall"
)

// maxDescriptors returns the number of files that the process may have open.
func maxDescriptors() uint64 {
	var limit syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit) != nil {
		return math.MaxUint64
	}
	return uint64(limit.Cur)
}
