//go:build !unix

package cmdutil

import (
	"os"
	"syscall"
)

var forwardable = []os.Signal{os.Interrupt, syscall.SIGTERM}
