//go:build !(linux || darwin || freebsd)

package datadir

func diskSpace(string) (free, total uint64) { return 0, 0 }
