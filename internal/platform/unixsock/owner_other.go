//go:build !unix

package unixsock

import "io/fs"

// Owner returns -1, -1: files have no numeric owner on this system.
func Owner(fs.FileInfo) (uid, gid int) { return -1, -1 }
