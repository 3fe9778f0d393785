//go:build !linux

package server

// followDataLimit does nothing: only Linux counts the Go heap against the limit on data.
func followDataLimit(<-chan struct{}) {}
