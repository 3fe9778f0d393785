//go:build !linux

package service

import "io/fs"

// followMemoryLimits does nothing: the limits that it follows exist only on Linux.
func followMemoryLimits(fs.FS, <-chan struct{}) {}
