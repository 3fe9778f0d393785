//go:build !linux

package transport

import "os"

const openForSearch = os.O_RDONLY
