//go:build !linux

package runqueue

// readable returns true, which leaves the wait to the runtime's poller.
func readable(uintptr) bool { return true }
