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

// loadedUnit is a unit and the record whose current source and settings it was loaded with.
type loadedUnit struct {
	unit Unit
	rec  *fsm.Worker
}

// matches reports whether u is from the same load as w. The attempt alone does not decide that,
// because a declared worker can be created again.
func (u loadedUnit) matches(w *fsm.Worker) bool {
	return u.rec.Loaded == w.Loaded && *u.rec.Current == *w.Current
}

// take removes the worker's unit and returns it if it matches w. Otherwise it unloads the unit.
func (c *unitCache) take(w *fsm.Worker) (Unit, bool) {
	id := w.ID
	c.mu.Lock()
	entry, ok := c.units[id]
	delete(c.units, id)
	c.mu.Unlock()
	if ok && !entry.matches(w) {
		c.unload(id, entry.unit)
		ok = false
	}
	return entry.unit, ok
}

// put stores a unit until take or drop, and unloads any unit that it replaces.
func (c *unitCache) put(u loadedUnit) {
	id := u.rec.ID
	c.mu.Lock()
	former, ok := c.units[id]
	if c.units == nil {
		c.units = make(map[string]loadedUnit)
	}
	c.units[id] = u
	c.mu.Unlock()
	if ok {
		c.unload(id, former.unit)
	}
}

// has reports whether the worker has a unit that matches w.
func (c *unitCache) has(w *fsm.Worker) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	entry, ok := c.units[w.ID]
	return ok && entry.matches(w)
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
