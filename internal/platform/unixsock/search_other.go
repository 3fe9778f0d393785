//go:build !linux

package unixsock

import "os"

const openForSearch = os.O_RDONLY
