// Package cli holds what the commands of miwnode share: the global flags and API calls of [App],
// tables, paging, errors and exit codes, argument validation and signal handling.
package cli

import (
	"path/filepath"
	"time"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/internal/base/userpath"
)

// StderrTimeout is how long time-critical code waits for a write to standard error.
const StderrTimeout = 200 * time.Millisecond

// SocketPath returns the path of the API socket in dataDir. The path is absolute unless
// the working directory cannot be determined.
func SocketPath(dataDir string) string {
	path := filepath.Join(userpath.Resolve(dataDir), api.SocketName)
	if abs, err := userpath.Abs(path); err == nil {
		return abs
	}
	return path
}
