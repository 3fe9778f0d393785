//go:build !linux

package wasmrt

func execMemoryDenied() bool { return false }
