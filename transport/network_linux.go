package transport

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// control limits how long TCP waits for a peer and between retransmissions. After a few lost packets,
// the usual backoff would outlast a session. If the kernel rejects an option, its default applies.
func control(network, _ string, c syscall.RawConn) error {
	switch network {
	case "tcp", "tcp4", "tcp6":
	default:
		return nil
	}
	return c.Control(func(fd uintptr) {
		set := func(option, value int) { _ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, option, value) }
		set(unix.TCP_USER_TIMEOUT, int(userTimeout.Milliseconds()))
		set(unix.TCP_THIN_LINEAR_TIMEOUTS, 1)
		set(unix.TCP_RTO_MAX_MS, 1000) // since Linux 6.15, which allows no less
	})
}
