//go:build !linux

package node_test

// roles does nothing on systems without guards.
func roles([]string) {}
