//go:build !linux

package api

// peerClosed always reports false outside Linux. net/http still detects the disconnect of a
// client that does not pipeline.
func peerClosed(uintptr) bool { return false }
