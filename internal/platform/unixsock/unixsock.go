// Package unixsock opens unix sockets at paths of any length, and explains why a connection
// failed.
package unixsock

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"

	"github.com/miwnode/miwnode/internal/base/userpath"
)

// maxSocketPath is a path length that fits into a unix socket address on every system.
const maxSocketPath = 100

// Dial connects to the unix socket at path, which may exceed the kernel's length limit.
func Dial(ctx context.Context, path string) (conn net.Conn, err error) {
	err = shortPath(path, func(short string) (err error) {
		conn, err = new(net.Dialer).DialContext(ctx, "unix", short)
		return err
	})
	return conn, err
}

// Listen creates a unix socket at path, which may exceed the kernel's length limit.
// Closing the listener may leave the socket file behind.
func Listen(path string) (l *net.UnixListener, err error) {
	err = shortPath(path, func(short string) (err error) {
		l, err = net.ListenUnix("unix", &net.UnixAddr{Name: short, Net: "unix"})
		return err
	})
	return l, err
}

// shortPath calls use with a path to the socket that is short enough for the kernel. It
// reaches a long path through a file descriptor of its directory.
func shortPath(path string, use func(short string) error) error {
	if len(path) <= maxSocketPath {
		return use(path)
	}
	dir, err := os.OpenFile(filepath.Dir(userpath.Resolve(path)), openForSearch, 0)
	if err != nil {
		return err
	}
	defer dir.Close()
	short := filepath.Join("/proc/self/fd", strconv.Itoa(int(dir.Fd())))
	if _, err := os.Stat(short); err != nil {
		return fmt.Errorf("the path has %d bytes, but a unix socket allows at most %d: use a shorter data directory path", len(path), maxSocketPath)
	}
	return use(filepath.Join(short, filepath.Base(path)))
}
