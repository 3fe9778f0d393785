//go:build !unix

package datadir

import (
	"errors"
	"os"
)

// CheckSystem refuses every data directory. Without a lock two nodes could share one, and without
// syncing it a power failure could lose a vote.
func CheckSystem(dir string) error {
	return &Error{Dir: dir, Kind: errors.ErrUnsupported, Text: "cannot be locked or synced on this operating system; use Linux, for example in a container or WSL 2"}
}

func lockExclusive(*os.File) error { return errors.ErrUnsupported }

func unlock(*os.File) {}

func writable(string) error { return nil }

func lockIDOf(*os.File) (LockFileID, error) { return LockFileID{}, errors.ErrUnsupported }

func originalInUse(LockFileID) string { return "" }
