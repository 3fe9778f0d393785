package api

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"syscall"

	"github.com/miwnode/miwnode/transport"
)

// listenUnix binds a socket that only its owner can use. It creates the socket under a
// temporary name and renames it once its mode is set. The socket is therefore never open to
// other users, and it atomically replaces one left by a dead process.
func listenUnix(path string) (net.Listener, error) {
	fail := func(err error) (net.Listener, error) {
		return nil, fmt.Errorf("serve the API on %s: %w", path, err)
	}
	if st, err := os.Lstat(path); err == nil && st.Mode()&os.ModeSocket == 0 {
		return fail(errors.New("the path exists and is not a socket: move it away"))
	}
	fresh := path + ".new"
	if err := os.Remove(fresh); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fail(err)
	}
	l, err := transport.ListenUnix(fresh)
	if err != nil {
		return fail(err)
	}
	l.SetUnlinkOnClose(false)
	if err := errors.Join(os.Chmod(fresh, 0o600), os.Rename(fresh, path)); err != nil {
		_ = l.Close()
		_ = os.Remove(fresh)
		return fail(err)
	}
	return l, nil
}

// dialUnix connects to the socket at path.
func dialUnix(ctx context.Context, path string) (conn net.Conn, err error) {
	conn, err = transport.DialUnix(ctx, path)
	switch {
	case errors.Is(err, syscall.ENOENT):
		err = fmt.Errorf("there is no socket: %w", err)
	case errors.Is(err, syscall.ECONNREFUSED):
		err = fmt.Errorf("no process is listening: %w", err)
	}
	return conn, err
}
