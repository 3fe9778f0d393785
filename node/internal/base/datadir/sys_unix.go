//go:build unix

package datadir

import (
	"errors"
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
