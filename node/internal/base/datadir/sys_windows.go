package datadir

import (
	"errors"
	"io/fs"
	"os"

	"golang.org/x/sys/windows"
)

// lockOffset is the position of the locked byte. Other processes cannot read a locked range, so
// it lies beyond the PID in the file.
const lockOffset = 1 << 30

// lockExclusive locks f, or fails immediately with errLocked.
func lockExclusive(f *os.File) error {
	const flags = windows.LOCKFILE_EXCLUSIVE_LOCK | windows.LOCKFILE_FAIL_IMMEDIATELY
	err := windows.LockFileEx(windows.Handle(f.Fd()), flags, 0, 1, 0, &windows.Overlapped{Offset: lockOffset})
	if errors.Is(err, windows.ERROR_LOCK_VIOLATION) {
		return errLocked
	}
	return err
}

// unlock releases the lock on f. Closing f may do so only after a delay.
func unlock(f *os.File) {
	_ = windows.UnlockFileEx(windows.Handle(f.Fd()), 0, 1, 0, &windows.Overlapped{Offset: lockOffset})
}

// writable returns nil. On Windows, the next write reports a lack of access.
func writable(string) error { return nil }

// lockIDOf returns the identity of the open file f.
func lockIDOf(f *os.File) (LockFileID, error) {
	var info windows.ByHandleFileInformation
	if err := windows.GetFileInformationByHandle(windows.Handle(f.Fd()), &info); err != nil {
		return LockFileID{}, err
	}
	index := uint64(info.FileIndexHigh)<<32 | uint64(info.FileIndexLow)
	return LockFileID{Device: uint64(info.VolumeSerialNumber), Inode: index, PID: os.Getpid()}, nil
}

func originalInUse(LockFileID) string { return "" }

// ownerToKeep returns nil: new files inherit the access of their directory.
func ownerToKeep(...string) *owner { return nil }

func createdByRoot(fs.FileInfo) bool { return false }

// OnOverlay reports false, because only Linux has overlayfs.
func OnOverlay(string) bool { return false }
