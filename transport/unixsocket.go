package transport

import (
	"context"
	"net"

	"github.com/miwnode/miwnode/internal/platform/unixsock"
)

// DialUnix connects to the unix socket at path, which may exceed the kernel's length limit.
func DialUnix(ctx context.Context, path string) (conn net.Conn, err error) {
	return unixsock.Dial(ctx, path)
}

// ListenUnix creates a unix socket at path, which may exceed the kernel's length limit.
// Closing the listener may leave the socket file behind.
func ListenUnix(path string) (l *net.UnixListener, err error) { return unixsock.Listen(path) }
