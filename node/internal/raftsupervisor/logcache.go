package raftsupervisor

import (
	"sync"

	"github.com/hashicorp/raft"
)

const (
	logCacheEntries = 512
	logCacheBytes   = 32 << 20
)

// logCache keeps the newest entries of a log in memory. Unlike raft.LogCache it also limits their
// bytes, because an entry can have megabytes.
type logCache struct {
	raft.LogStore

	mu      sync.RWMutex
	entries []*raft.Log // with consecutive indexes
	bytes   int
}

// GetLog implements raft.LogStore.
func (c *logCache) GetLog(index uint64, log *raft.Log) error {
	if cached := c.get(index); cached != nil {
		*log = *cached
		return nil
	}
	return c.LogStore.GetLog(index, log)
}

func (c *logCache) get(index uint64) *raft.Log {
	c.mu.RLock()
	defer c.mu.RUnlock()
	if n := len(c.entries); n == 0 || index < c.entries[0].Index || index > c.entries[n-1].Index {
		return nil
	}
	return c.entries[index-c.entries[0].Index]
}

// StoreLog implements raft.LogStore.
func (c *logCache) StoreLog(log *raft.Log) error { return c.StoreLogs([]*raft.Log{log}) }

// StoreLogs implements raft.LogStore.
func (c *logCache) StoreLogs(logs []*raft.Log) error {
	if err := c.LogStore.StoreLogs(logs); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, log := range logs {
		if n := len(c.entries); n > 0 && c.entries[n-1].Index+1 != log.Index {
			c.entries, c.bytes = nil, 0
		}
		// On a leader, log points into a future, which would keep the entry's outcome alive.
		c.entries = append(c.entries, new(*log))
		c.bytes += len(log.Data)
	}
	for len(c.entries) > logCacheEntries || c.bytes > logCacheBytes {
		c.bytes -= len(c.entries[0].Data)
		c.entries[0] = nil
		c.entries = c.entries[1:]
	}
	return nil
}

// DeleteRange implements raft.LogStore.
func (c *logCache) DeleteRange(first, last uint64) error {
	c.mu.Lock()
	c.entries, c.bytes = nil, 0
	c.mu.Unlock()
	return c.LogStore.DeleteRange(first, last)
}
