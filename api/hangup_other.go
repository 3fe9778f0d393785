//go:build !linux

package api

// peerClosed is not implemented here. net/http still detects the disconnect of a client that
// does not pipeline.
func peerClosed(uintptr) bool { return false }
