package api

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"runtime"

	"github.com/miwnode/miwnode/transport"
)

// listenUnix binds a socket with the given access. It creates the socket in a private
// directory and moves it to path once its group and mode are set. The socket is therefore
// never open to anyone else, whatever the umask, and it atomically replaces one left by a
// dead process.
func listenUnix(path string, access socketAccess) (net.Listener, error) {
	fail := func(err error) (net.Listener, error) {
		return nil, fmt.Errorf("serve the API on %s: %w", path, err)
	}
	if st, err := os.Lstat(path); err == nil && st.Mode()&os.ModeSocket == 0 {
		return fail(errors.New("the path exists and is not a socket: move it away"))
	}
	if runtime.GOOS == "windows" { // the socket has no mode, and inherits the directory's access
		_ = os.Remove(path)
		l, err := transport.ListenUnix(path)
		if err != nil {
			return fail(err)
		}
		l.SetUnlinkOnClose(false)
		return l, nil
	}
	private := path + ".d"
	fresh := filepath.Join(private, "s") // short, because the kernel limits the path
	clean := func() {
		_ = os.Remove(fresh)
		_ = os.Remove(private)
	}
	clean()
	if err := os.Mkdir(private, 0o700); err != nil {
		return fail(err)
	}
	defer clean()
	l, err := transport.ListenUnix(fresh)
	if err != nil {
		return fail(err)
	}
	l.SetUnlinkOnClose(false)
	if err := publish(fresh, path, access); err != nil {
		_ = l.Close()
		return fail(err)
	}
	return l, nil
}

// publish gives the socket at fresh its access, and moves it to path.
func publish(fresh, path string, access socketAccess) error {
	if access.gid >= 0 {
		if err := os.Chown(fresh, -1, access.gid); err != nil {
			return err
		}
	}
	if err := os.Chmod(fresh, access.mode); err != nil {
		return err
	}
	access, err := accessOf(fresh) // now with the group, if none was given
	if err != nil {
		return err
	}
	if err := access.allowSearch(filepath.Dir(path)); err != nil {
		return err
	}
	return os.Rename(fresh, path)
}
