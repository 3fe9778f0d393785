package raftsupervisor

import (
	"bytes"
	"sync"
	"unsafe"
	"weak"

	"github.com/hashicorp/raft"
)

const (
	logCacheEntries = 512
	logCacheBytes   = 32 << 20
	// minSharedBytes is the size from which the readers of an older entry share its data.
	minSharedBytes = 64 << 10
)

// logCache keeps the newest entries of a log in memory. Unlike raft.LogCache it also limits their
// bytes, because an entry can have megabytes.
type logCache struct {
	raft.LogStore

	mu      sync.RWMutex
	entries []*raft.Log // with consecutive indexes
	bytes   int
	read    [logCacheEntries]weakBytes // by index, modulo the length; see share
}

// weakBytes refers to a slice without keeping it alive.
type weakBytes struct {
	first weak.Pointer[byte]
	n     int
}

// GetLog implements raft.LogStore.
func (c *logCache) GetLog(index uint64, log *raft.Log) error {
	if cached := c.get(index); cached != nil {
		*log = *cached
		return nil
	}
	err := c.LogStore.GetLog(index, log)
	if err == nil && len(log.Data) >= minSharedBytes {
		log.Data = c.share(index, log.Data)
	}
	return err
}

// share returns an equal slice that an earlier reader of the entry still uses, or else data. Raft
// reads 64 entries for each peer that lags, and a copy for each peer could exhaust the memory.
func (c *logCache) share(index uint64, data []byte) []byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	slot := &c.read[index%logCacheEntries]
	if first := slot.first.Value(); first != nil {
		if earlier := unsafe.Slice(first, slot.n); bytes.Equal(earlier, data) {
			return earlier
		}
	}
	*slot = weakBytes{weak.Make(&data[0]), len(data)}
	return data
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
