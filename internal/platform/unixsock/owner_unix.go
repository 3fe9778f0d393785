//go:build unix

package unixsock

import (
	"io/fs"
	"syscall"
)

// Owner returns the user and the group that own a file.
func Owner(info fs.FileInfo) (uid, gid int) {
	st := info.Sys().(*syscall.Stat_t)
	return int(st.Uid), int(st.Gid)
}
