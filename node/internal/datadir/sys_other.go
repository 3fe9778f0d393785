//go:build !unix

package datadir

import (
	"errors"
	"os"
)

// lockExclusive fails: without the kernel's lock two nodes could share a folder.
func lockExclusive(*os.File) error { return errors.ErrUnsupported }

func writable(string) error { return nil }

func lockIDOf(*os.File) (LockFileID, error) { return LockFileID{}, errors.ErrUnsupported }

func originalInUse(LockFileID) string { return "" }
