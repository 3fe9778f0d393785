package harness

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"
)

// FaultDisk is the fault that fills a real node's disk. The node may exit under it.
const FaultDisk = "full-disk"

// checkRecords checks that a job's totals count each execution once despite retries, in an
// order consistent with the call and return times of the records.
func checkRecords(h *History) Verdict {
	var faults []string
	records, totals := map[string][]Op{}, map[string][]Op{}
	checked := 0
	for _, o := range h.Ops {
		switch o.Kind {
		case KindRecord:
			records[o.Key] = append(records[o.Key], o)
		case KindTotal:
			totals[o.Key] = append(totals[o.Key], o)
		case KindRepeat:
			checked++
			if o.Outcome == OK && o.Got != o.Token {
				faults = append(faults, fmt.Sprintf("%s: a record returned total %d, but its retry returned %d at %v", o.Key, o.Token, o.Got, o.Return))
			}
		}
	}
	for _, job := range slices.Sorted(maps.Keys(records)) {
		var done []Op
		open := 0
		for _, o := range records[job] {
			checked++
			switch o.Outcome {
			case OK:
				done = append(done, o)
			case Uncertain:
				open++
			}
		}
		slices.SortStableFunc(done, func(a, b Op) int { return cmp.Compare(a.Got, b.Got) })
		latestCall := Op{}
		for i, o := range done {
			if i > 0 && o.Got == done[i-1].Got {
				faults = append(faults, fmt.Sprintf("%s: total %d was returned twice, at %v and at %v", job, o.Got, done[i-1].Return, o.Return))
			}
			if o.Return < latestCall.Call {
				faults = append(faults, fmt.Sprintf("%s: total %d was returned at %v, before the record with total %d was sent at %v", job, o.Got, o.Return, latestCall.Got, latestCall.Call))
			}
			if o.Call > latestCall.Call {
				latestCall = o
			}
		}
		for _, t := range totals[job] {
			if t.Outcome != OK {
				continue
			}
			checked++
			// The total includes records acknowledged before the read was sent, and excludes
			// those sent after it returned.
			least, most := uint64(0), uint64(0)
			for _, o := range records[job] {
				if o.Outcome == OK && o.Return <= t.Call {
					least++
				}
				if (o.Outcome == OK || o.Outcome == Uncertain) && o.Call <= t.Return {
					most++
				}
			}
			if t.Got < least || t.Got > most {
				faults = append(faults, fmt.Sprintf("%s: total %d was read at %v; %d records had been acknowledged by then, and %d sent", job, t.Got, t.Return, least, most))
			}
		}
		if n := len(done); n > 0 && done[n-1].Got > uint64(n+open) {
			faults = append(faults, fmt.Sprintf("%s: total %d was returned at %v for only %d records, %d of them uncertain", job, done[n-1].Got, done[n-1].Return, n+open, open))
		}
	}
	return NewVerdict(CheckRecords, checked, faults)
}

// checkExits checks that no node exits unexpectedly, unless its disk is full.
func checkExits(h *History) Verdict {
	var faults []string
	for _, e := range h.Exits {
		if h.hit(e.Node, FaultDisk, e.At) {
			continue
		}
		how := fmt.Sprintf("with code %d", e.Code)
		if e.Code < 0 {
			how = "on a signal"
		}
		faults = append(faults, fmt.Sprintf("%s exited unexpectedly at %v %s: %s", e.Node, e.At, how, cmp.Or(e.Last, "its log is empty")))
	}
	return NewVerdict(CheckExits, len(h.Meta.Nodes)+len(h.Exits), faults)
}

// hit reports whether a node was under the fault at that time or shortly before. The grace
// period lets the node drain its work before it exits.
func (h *History) hit(node, fault string, at time.Duration) bool {
	const after = 15 * time.Second
	return slices.ContainsFunc(h.Windows, func(w Window) bool {
		return w.Fault == fault && slices.Contains(w.Nodes, node) && w.From <= at && (w.To == Never || at <= w.To+after)
	})
}

// checkLeaves checks that every graceful stop finishes within its bound.
func checkLeaves(h *History) Verdict {
	var faults []string
	for _, l := range h.Leaves {
		switch {
		case !l.Done:
			faults = append(faults, fmt.Sprintf("%s began a graceful stop at %v and was still running after %v; the bound is %v", l.Node, l.From, l.Took, l.Bound))
		case l.Took > l.Bound:
			faults = append(faults, fmt.Sprintf("%s began a graceful stop at %v and took %v; the bound is %v", l.Node, l.From, l.Took, l.Bound))
		}
	}
	return NewVerdict(CheckLeave, len(h.Leaves), faults)
}

// Growth during a run that does not count as a leak. Faults move connections between nodes,
// and some resources are released with a delay.
const (
	spareGoroutines = 40
	spareHandles    = 24
)

// checkLeaks checks that no process is left behind, and that no idle node has more goroutines
// or handles than the maximum of all nodes before the faults. Nodes are not compared with
// themselves, because a leader uses more than a follower.
func checkLeaks(h *History) Verdict {
	faults := h.found(CheckLeaks)
	checked := len(h.Meta.Nodes)
	var base Gauge
	for _, g := range h.Gauges {
		if g.When == Before {
			base.Goroutines, base.Handles = max(base.Goroutines, g.Goroutines), max(base.Handles, g.Handles)
		}
	}
	for _, g := range h.Gauges {
		if g.When != After || base.Handles == 0 {
			continue
		}
		checked++
		if g.Goroutines > base.Goroutines+spareGoroutines {
			faults = append(faults, fmt.Sprintf("%s has %d goroutines while idle at %v; the maximum before the faults was %d", g.Node, g.Goroutines, g.At, base.Goroutines))
		}
		if g.Handles > base.Handles+spareHandles {
			faults = append(faults, fmt.Sprintf("%s has %d open handles while idle at %v; the maximum before the faults was %d", g.Node, g.Handles, g.At, base.Handles))
		}
	}
	return NewVerdict(CheckLeaks, checked, faults)
}

// checkRecovery checks that every node is ready after all faults are healed.
func checkRecovery(h *History) Verdict {
	return NewVerdict(CheckRecovery, len(h.Meta.Nodes), h.found(CheckRecovery))
}

// found returns the findings that fail a check.
func (h *History) found(check string) (faults []string) {
	for _, f := range h.Found {
		if f.Check == check {
			faults = append(faults, fmt.Sprintf("at %v: %s", f.At, f.What))
		}
	}
	return faults
}
