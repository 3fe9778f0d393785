package runqueue

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// readable reports whether a read of the socket would return at once. The system call does not
// block. It is a raw one because a goroutine can lose its processor during any other.
func readable(fd uintptr) bool {
	request, timeout := unix.PollFd{Fd: int32(fd), Events: unix.POLLIN}, unix.Timespec{}
	n, _, errno := unix.RawSyscall6(unix.SYS_PPOLL, uintptr(unsafe.Pointer(&request)), 1, uintptr(unsafe.Pointer(&timeout)), 0, 0, 0)
	return n != 0 && errno != unix.EINTR // after another error, the runtime's poller takes over
}
