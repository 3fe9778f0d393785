package harness

import (
	"fmt"
	"slices"
	"time"
)

// restartWindow is how long a worker that exits on its own may be between two runs.
const restartWindow = 2 * time.Second

// checkLostStart checks that a worker whose start was acknowledged, and which was neither
// stopped nor deleted afterwards, either runs once the cluster has settled or has failed with
// an error. A worker with a source in Bounds.Sound must run.
func checkLostStart(h *History) Verdict {
	var faults []string
	checked := 0
	for _, l := range h.catalog() {
		final := l.finalRead()
		if final == nil {
			continue
		}
		for i := range l.calls {
			o := &l.calls[i]
			if !o.acknowledgedStart() {
				continue
			}
			checked++
			if !l.cancelled(o) {
				if why := l.lost(h, final); why != "" {
					faults = append(faults, fmt.Sprintf("%s: %s was acknowledged to %s at %v and never cancelled; %s", l.key, o.Kind, o.By, o.Return, why))
				}
			}
		}
	}
	return NewVerdict(CheckLostStart, checked, faults)
}

func (o *Op) acknowledgedStart() bool {
	return o.Outcome == OK && (o.Kind == KindStart || o.Kind == KindCreate && o.Worker.StartRequested)
}

// finalRead returns the read of the worker after the cluster settled, or nil.
func (l *workerLifecycle) finalRead() *Op {
	i := slices.IndexFunc(l.calls, func(o Op) bool { return o.Who == finalReader })
	if i < 0 {
		return nil
	}
	return &l.calls[i]
}

// cancelled reports whether a call may have stopped or deleted the worker after start. If
// start has no event, a concurrent call counts too.
func (l *workerLifecycle) cancelled(start *Op) bool {
	at, hasEvent := l.changeByCall[start.By]
	for i := range l.changes {
		c := &l.changes[i]
		switch {
		case c.by == "" || c.events[0] != workerDeleted && !slices.Contains(c.events, workerStopped) && !slices.Contains(c.events, workerWithdrawn):
		case hasEvent && i > at, !hasEvent && c.seen > start.Call:
			return true
		}
	}
	return false
}

// lost describes how a requested start was lost, or returns "" if it was not.
func (l *workerLifecycle) lost(h *History, final *Op) string {
	if final.Outcome != OK {
		return fmt.Sprintf("the final read failed: %s", final.Code)
	}
	w := final.Worker
	sound := l.sound(h)
	switch {
	case w.State == stateRunning:
		for _, r := range h.runsOf(l.key) {
			if r.Start <= final.Return && (r.Stop >= final.Call || !sound && r.Stop >= final.Call-restartWindow) {
				return ""
			}
		}
		return "its final state is running, but no process runs it"
	case (w.State == stateFailed || w.State == stateLoadFailed) && w.Error != "" && (!sound || l.failedOnFullDisk(h)):
		return ""
	case w.State == stateStopped && !sound && l.completed():
		return ""
	}
	return fmt.Sprintf("its final source is %s, state %s, error %q", w.Source, w.State, w.Error)
}

// sound reports whether every source the worker may have had is in Bounds.Sound.
func (l *workerLifecycle) sound(h *History) bool {
	for i := range l.calls {
		o := &l.calls[i]
		asks := (o.Kind == KindCreate || o.Kind == KindReload) && o.Worker.Source != ""
		if asks && (o.Outcome == OK || o.Outcome == Uncertain) && !slices.Contains(h.Meta.Bounds.Sound, o.Worker.Source) {
			return false
		}
	}
	return true
}

// failedOnFullDisk reports whether the worker's last failure came while a real
// node had no space to store its code.
func (l *workerLifecycle) failedOnFullDisk(h *History) bool {
	for _, c := range slices.Backward(l.changes) {
		if c.events[0] == workerNotLoaded || c.events[0] == workerFailed {
			return slices.ContainsFunc(h.Meta.Nodes, func(node string) bool { return h.hit(node, FaultDisk, c.seen) })
		}
	}
	return false
}

// completed reports whether, according to its events, the worker's last run finished on its
// own without an error.
func (l *workerLifecycle) completed() bool {
	for i := len(l.changes) - 1; i >= 0; i-- {
		switch c := &l.changes[i]; {
		case slices.Contains(c.events, workerStopped):
			return c.by == ""
		case slices.Contains(c.events, workerStarted):
			return false
		}
	}
	return false
}

// CatalogCounts summarizes the worker activity in a history.
type CatalogCounts struct {
	Workers     int // workers created
	Calls       int
	Changes     int // record changes that emitted events
	Events      int // a change may emit two: loaded and started, or withdrawn and stopped
	Starts      int // acknowledged starts
	Outstanding int // starts that were never cancelled
	Lost        int // outstanding starts that were lost
	Loads       int // load results
}

// CountCatalog counts the worker activity in h.
func CountCatalog(h *History) (c CatalogCounts) {
	for _, l := range h.catalog() {
		if len(l.changes) > 0 {
			c.Workers++
		}
		c.Calls += len(l.calls)
		c.Events += l.count
		c.Changes += len(l.changes)
		final := l.finalRead()
		for i := range l.changes {
			x := &l.changes[i]
			if x.events[0] == workerLoaded || x.events[0] == workerNotLoaded {
				c.Loads++
			}
		}
		for i := range l.calls {
			o := &l.calls[i]
			if o.acknowledgedStart() {
				c.Starts++
				if final != nil && !l.cancelled(o) {
					c.Outstanding++
					if l.lost(h, final) != "" {
						c.Lost++
					}
				}
			}
		}
	}
	return c
}

// Add adds the counts of another history.
func (c *CatalogCounts) Add(d CatalogCounts) {
	c.Workers, c.Calls, c.Changes, c.Events = c.Workers+d.Workers, c.Calls+d.Calls, c.Changes+d.Changes, c.Events+d.Events
	c.Starts, c.Outstanding, c.Lost, c.Loads = c.Starts+d.Starts, c.Outstanding+d.Outstanding, c.Lost+d.Lost, c.Loads+d.Loads
}
