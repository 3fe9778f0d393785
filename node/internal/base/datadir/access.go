package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"syscall"
)

// AccessError returns an error that matches ErrStorage if err is a failure of the system, which
// says nothing about the content of a file. Otherwise it returns nil. Call it before reporting
// ErrDamaged, because an operator may respond to that by deleting the data.
func (d *Dir) AccessError(err error) error {
	errno := errnoOf(err)
	advice := "check the disk and its mount"
	switch {
	case errno == 0, errno.Is(fs.ErrNotExist), errno == syscall.EISDIR, errno == syscall.ENOTDIR:
		return nil // the file is invalid, missing or of the wrong type
	case errno.Is(fs.ErrPermission):
		advice = "run as the node's user, and let that user read and write all files in the directory"
	case errno == syscall.ENOSPC, errno == syscall.EDQUOT, errno == syscall.EFBIG, errno == syscall.EROFS:
		advice = "free space or make the directory writable"
	case errno == syscall.EMFILE, errno == syscall.ENFILE:
		advice = "raise the limit on open files"
	case errno == syscall.ENOMEM:
		advice = "raise the limit on memory or address space"
	}
	return &Error{Dir: d.Root, Kind: errors.Join(ErrStorage, errno), Text: fmt.Sprintf("%v; %s, then try again with the same directory", err, advice)}
}

// errnoOf returns the error number in err, or 0.
func errnoOf(err error) syscall.Errno {
	if errno, ok := errors.AsType[syscall.Errno](err); ok || err == nil {
		return errno
	}
	// bbolt and raft keep only the text of some errors.
	for line := range strings.SplitSeq(err.Error(), "\n") {
		for errno := syscall.Errno(1); errno < 256; errno++ {
			if strings.HasSuffix(line, ": "+errno.Error()) {
				return errno
			}
		}
	}
	return 0
}
