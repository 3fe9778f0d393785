package transport

import (
	"net"

	"github.com/miwnode/miwnode/internal/platform/unixsock"
)

// ListenUnix creates a unix socket at path, which may exceed the kernel's length limit.
// Closing the listener may leave the socket file behind.
func ListenUnix(path string) (l *net.UnixListener, err error) { return unixsock.Listen(path) }
