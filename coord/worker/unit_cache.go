package worker

import (
	"sync"

	"github.com/miwnode/miwnode/fsm"
)

// unitCache holds what is loaded on this instance and does not run: what was
// prepared for a worker that is coming here, and what its last run has left.
type unitCache struct {
	unload func(id string, u Unit)

	mu    sync.Mutex
	units map[string]loadedUnit // by worker
}

// loadedUnit is a unit, and what it was loaded from.
type loadedUnit struct {
	unit   Unit
	src    fsm.Source
	loaded uint64 // the attempt that found the source good; of no interest on the shelf
}

// take returns the unit of the worker if it was loaded from that source.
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

// put keeps a unit until somebody takes it, or drops it.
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

// has tells whether there is a unit of that source.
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
