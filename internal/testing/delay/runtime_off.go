//go:build !miwdelays

package delay

func canSleep() bool { return false }
