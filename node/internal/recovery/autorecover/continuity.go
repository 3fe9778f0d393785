package autorecover

import (
	"errors"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/internal/platform/fsync"
	"github.com/miwnode/miwnode/node/internal/base/datadir"
)

const (
	// continuityFile is empty. Its modification time is when the node was last continuous and listed.
	// It is not synced, because an older time is safe.
	continuityFile = "running"
	// RefreshInterval is how often Refresh must be called.
	RefreshInterval = 5 * time.Second
	// maxRestart is well below the time for which a new generation grants nothing.
	maxRestart = 25 * time.Second
	// maxCacheAge is how long a lookup may still include a node that is no longer listed.
	maxCacheAge = 30 * time.Second
)

// Continuity records whether a node is continuous: no recovery can have happened without it. A
// recovery needs the promise of every running survivor, so that holds unless the node has restarted
// or promised since a leader last served it. It also ends when another cluster may have begun to serve.
type Continuity struct {
	Dir   *datadir.Dir
	holds atomic.Bool
	file  sync.Mutex
}

// Holds reports whether the node is continuous.
func (c *Continuity) Holds() bool { return c.holds.Load() }

// Set records that the node's generation is known to be the current one.
func (c *Continuity) Set() { c.holds.Store(true) }

// Recent reports whether the node was continuous and listed so recently that no wait for a recovery can
// have ended. wait is the node's setting.
func (c *Continuity) Recent(wait time.Duration, now time.Time) bool {
	limit := min(maxRestart, max(MinWait, wait)-maxCacheAge)
	info, err := os.Stat(c.Dir.Path(continuityFile))
	return err == nil && !now.Before(info.ModTime()) && now.Sub(info.ModTime()) < limit
}

// Refresh saves the continuity for the next start. After a failure, that start only raises the tokens.
func (c *Continuity) Refresh(now time.Time) {
	c.file.Lock()
	defer c.file.Unlock()
	if path := c.Dir.Path(continuityFile); c.Holds() && os.WriteFile(path, nil, 0o600) == nil {
		_ = os.Chtimes(path, now, now)
	}
}

// Clear ends the continuity.
func (c *Continuity) Clear() error {
	c.file.Lock()
	defer c.file.Unlock()
	c.holds.Store(false)
	return errors.Join(os.RemoveAll(c.Dir.Path(continuityFile)), fsync.Dir(c.Dir.Root))
}
