package raftstore

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// syncData makes the data written to f durable, with only the metadata that is needed to read
// it back.
func syncData(f *os.File) error {
	for {
		err := unix.Fdatasync(int(f.Fd()))
		if !errors.Is(err, unix.EINTR) {
			return os.NewSyscallError("fdatasync", err)
		}
	}
}
