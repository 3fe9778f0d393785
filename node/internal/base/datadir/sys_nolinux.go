//go:build unix && !linux

package datadir

import (
	"os"
	"time"
)

// birthTime returns the zero time, meaning unknown: creation times are read only on Linux.
func birthTime(*os.File) time.Time { return time.Time{} }

func diskSequence(uint64) uint64 { return 0 }

func originalInUse(LockFileID) string { return "" }

// mayGiveAway reports whether root can give a file to another user and go on using it.
func mayGiveAway() bool { return true }

// OnOverlay reports false, because only Linux has overlayfs.
func OnOverlay(string) bool { return false }
