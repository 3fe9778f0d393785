package unixsock

import "golang.org/x/sys/unix"

// openForSearch opens a directory without the permission to read it, which the clients of
// a shared socket lack.
const openForSearch = unix.O_PATH
