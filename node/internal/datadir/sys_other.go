//go:build !unix

package datadir

import (
	"errors"
	"os"
)

// lockExclusive always fails, because without a lock two nodes could share a directory.
func lockExclusive(*os.File) error { return errors.ErrUnsupported }

func writable(string) error { return nil }

func lockIDOf(*os.File) (LockFileID, error) { return LockFileID{}, errors.ErrUnsupported }

func originalInUse(LockFileID) string { return "" }
