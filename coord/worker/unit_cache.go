package worker

import (
	"sync"

	"github.com/miwnode/miwnode/fsm"
)

// unitCache holds units that are loaded on this instance but idle: those prepared for an
// incoming worker, and those left by a worker's last run.
type unitCache struct {
	unload func(id string, u Unit)

	mu    sync.Mutex
	units map[string]loadedUnit // by worker ID
}

// loadedUnit is a unit and the source it was loaded from.
type loadedUnit struct {
	unit   Unit
	src    fsm.Source
	loaded uint64 // the load attempt that validated the source; unused in the cache
}

// take removes the worker's unit and returns it if it was loaded from src. A unit from another
// source is unloaded.
func (c *unitCache) take(id string, src *fsm.Source) (Unit, bool) {
	c.mu.Lock()
	entry, ok := c.units[id]
	delete(c.units, id)
	c.mu.Unlock()
	if ok && entry.src != *src {
		c.unload(id, entry.unit)
		ok = false
	}
	return entry.unit, ok
}

// put stores a unit until take or drop, and unloads any unit that it replaces.
func (c *unitCache) put(id string, src *fsm.Source, u Unit) {
	c.mu.Lock()
	former, ok := c.units[id]
	if c.units == nil {
		c.units = make(map[string]loadedUnit)
	}
	c.units[id] = loadedUnit{unit: u, src: *src}
	c.mu.Unlock()
	if ok {
		c.unload(id, former.unit)
	}
}

// has reports whether the worker has a unit loaded from src.
func (c *unitCache) has(id string, src *fsm.Source) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	entry, ok := c.units[id]
	return ok && entry.src == *src
}

func (c *unitCache) drop(id string) {
	c.mu.Lock()
	entry, ok := c.units[id]
	delete(c.units, id)
	c.mu.Unlock()
	if ok {
		c.unload(id, entry.unit)
	}
}

func (c *unitCache) clear() {
	c.mu.Lock()
	all := c.units
	c.units = nil
	c.mu.Unlock()
	for id, entry := range all {
		c.unload(id, entry.unit)
	}
}
