// Package cmdutil holds the helpers that the commands of miwnode share: exit codes,
// argument validation, signal handling and formatting.
package cmdutil

import (
	"net"
	"path/filepath"
	"time"

	"github.com/miwnode/miwnode/api"
)

// StderrTimeout is how long time-critical code waits for a write to standard error.
const StderrTimeout = 200 * time.Millisecond

// SocketPath returns the path of the API socket in dataDir. The path is absolute unless
// the working directory cannot be determined.
func SocketPath(dataDir string) string {
	path := filepath.Join(dataDir, api.SocketName)
	if abs, err := filepath.Abs(path); err == nil {
		return abs
	}
	return path
}

// FreeAddrs returns n loopback addresses whose ports are currently unused.
func FreeAddrs(n int) ([]string, error) {
	var addrs []string
	for range n {
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		defer ln.Close()
		addrs = append(addrs, ln.Addr().String())
	}
	return addrs, nil
}
