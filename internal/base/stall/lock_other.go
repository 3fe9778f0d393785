//go:build !linux

package stall

import "os"

// tryLock returns false. Commands run only on Linux.
func tryLock(*os.File) bool { return false }
