//go:build unix

package datadir

import (
	"errors"
	"io/fs"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// lockExclusive takes an exclusive flock on f, or fails immediately with errLocked.
func lockExclusive(f *os.File) error {
	for {
		err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		switch {
		case err == nil:
			return nil
		case errors.Is(err, unix.EINTR):
		case errors.Is(err, unix.EWOULDBLOCK):
			return errLocked
		default:
			return err
		}
	}
}

// unlock releases the flock on f. Closing f is not enough: a child process that another
// goroutine is starting shares the lock until its exec.
func unlock(f *os.File) { _ = unix.Flock(int(f.Fd()), unix.LOCK_UN) }

// writable checks write access to dir without writing anything.
func writable(dir string) error { return unix.Access(dir, unix.W_OK|unix.X_OK) }

// lockIDOf returns the identity of the open file f.
func lockIDOf(f *os.File) (LockFileID, error) {
	st, err := f.Stat()
	if err != nil {
		return LockFileID{}, err
	}
	sys, ok := st.Sys().(*syscall.Stat_t)
	if !ok {
		return LockFileID{}, errors.ErrUnsupported
	}
	device := uint64(sys.Dev)
	return LockFileID{Device: device, Inode: sys.Ino, Born: birthTime(f), Disk: diskSequence(device), PID: os.Getpid()}, nil
}

// ownerToKeep returns the first owner of the paths that is not root. It returns nil if there is none,
// or if the process is not root or cannot give files away.
func ownerToKeep(paths ...string) *owner {
	if os.Geteuid() != 0 {
		return nil
	}
	for _, path := range paths {
		var st unix.Stat_t
		if unix.Lstat(path, &st) == nil && st.Uid != 0 && mayGiveAway() {
			return &owner{int(st.Uid), int(st.Gid)}
		}
	}
	return nil
}

// createdByRoot reports whether root owns a file and may have created it as a node. A node creates no
// links, and a hard link may be that of a file outside the directory.
func createdByRoot(info fs.FileInfo) bool {
	st := info.Sys().(*syscall.Stat_t)
	return st.Uid == 0 && (info.IsDir() || info.Mode().IsRegular() && st.Nlink == 1)
}
