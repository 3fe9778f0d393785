package unixsock

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"syscall"
)

// DialExplained is Dial with errors that name the cause in plain words.
func DialExplained(ctx context.Context, path string) (conn net.Conn, err error) {
	conn, err = Dial(ctx, path)
	switch {
	case errors.Is(err, syscall.ENOENT):
		err = fmt.Errorf("there is no socket: %w", err)
	case errors.Is(err, syscall.ECONNREFUSED):
		err = fmt.Errorf("no process is listening: %w", err)
	case errors.Is(err, syscall.EACCES):
		err = explainDenial(path)
	}
	return conn, err
}

// explainDenial names the socket or the directory that keeps this process from path.
func explainDenial(path string) error {
	for {
		info, err := os.Lstat(path)
		switch {
		case err != nil && path != filepath.Dir(path):
			path = filepath.Dir(path)
		case err != nil: // the working directory
			return fmt.Errorf("%w by the directory %s", syscall.EACCES, path)
		case info.Mode()&fs.ModeSymlink != 0:
			if path, err = filepath.EvalSymlinks(path); err != nil {
				return err // it names the first path that cannot be reached
			}
		case info.IsDir():
			return fmt.Errorf("%w by the directory %s (%s)", syscall.EACCES, path, DescribeAccess(info))
		default:
			return fmt.Errorf("%w by the socket (%s)", syscall.EACCES, DescribeAccess(info))
		}
	}
}

// DescribeAccess returns the mode, owner and group of a file.
func DescribeAccess(info fs.FileInfo) string {
	uid, gid := Owner(info)
	owner := strconv.Itoa(uid)
	if u, err := user.LookupId(owner); err == nil {
		owner = u.Username
	}
	group := strconv.Itoa(gid)
	if g, err := user.LookupGroupId(group); err == nil {
		group = g.Name
	}
	return fmt.Sprintf("mode %04o, owner %s, group %s", info.Mode().Perm(), owner, group)
}
