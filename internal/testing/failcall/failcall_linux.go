// Package failcall makes a system call fail in a test's child process, as it does on a system that
// lacks a feature.
package failcall

import (
	"fmt"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
)

const variable = "TEST_FAIL_CALL"

// Env returns the environment entry with which this test binary gets errno from a system call. If
// arg is not zero, only the calls with that first argument fail.
func Env(call, arg int, errno unix.Errno) string {
	return fmt.Sprintf("%s=%d %d %d", variable, call, arg, errno)
}

func init() {
	var call, arg, errno uint32
	if _, err := fmt.Sscan(os.Getenv(variable), &call, &arg, &errno); err != nil {
		return
	}
	const load, equal = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, unix.BPF_JMP | unix.BPF_JEQ
	filter := []unix.SockFilter{
		{Code: load, K: 0}, // the call's number
		{Code: equal, K: call, Jf: 3},
		{Code: load, K: 16}, // its first argument, on a little-endian machine
		{Code: equal, K: arg, Jf: uint8(min(arg, 1))},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ERRNO | errno},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	_ = unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) // if it fails, so does the next call
	if _, _, err := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, unix.SECCOMP_FILTER_FLAG_TSYNC, uintptr(unsafe.Pointer(&program))); err != 0 {
		panic(fmt.Errorf("install a system call filter: %w", err))
	}
}
