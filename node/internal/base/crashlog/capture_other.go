//go:build !unix

package crashlog

// Capture does nothing on this platform.
func Capture(string) error { return nil }
