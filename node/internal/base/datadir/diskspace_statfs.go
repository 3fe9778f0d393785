//go:build linux || darwin || freebsd

package datadir

import "golang.org/x/sys/unix"

// diskSpace returns the bytes available on the file system of dir, as df shows
// them, and its size. Both are 0 if unknown.
func diskSpace(dir string) (free, total uint64) {
	var fs unix.Statfs_t
	if unix.Statfs(dir, &fs) != nil {
		return 0, 0
	}
	return uint64(max(0, fs.Bavail)) * uint64(fs.Bsize), uint64(fs.Blocks) * uint64(fs.Bsize)
}
