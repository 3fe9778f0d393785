//go:build !linux

package service

// followMemoryLimits does nothing: the limits that it follows exist only on Linux.
func followMemoryLimits(<-chan struct{}) {}
