package harness

import (
	"cmp"
	"slices"
)

// index saves the checks from scanning the whole history for each of thousands of keys.
type index struct {
	log    []Event
	runs   map[string][]Run    // by key, in order of their start
	events map[string][]*Event // of all readers, by key
}

// indexed returns h with an index. It adds that to a copy, because callers may change a History.
func (h *History) indexed() *History {
	if h.index != nil {
		return h
	}
	x := &index{runs: map[string][]Run{}, events: map[string][]*Event{}}
	for _, r := range h.Runs {
		x.runs[r.Key] = append(x.runs[r.Key], r)
	}
	for _, runs := range x.runs {
		slices.SortStableFunc(runs, func(a, b Run) int { return cmp.Compare(a.Start, b.Start) })
	}
	at := map[[2]uint64]int{} // place in the log, by revision and position
	for i := range h.Events {
		e := &h.Events[i]
		x.events[e.Key] = append(x.events[e.Key], e)
		id := [2]uint64{e.Revision, uint64(e.Position)}
		if j, seen := at[id]; !seen {
			at[id], x.log = len(x.log), append(x.log, *e)
		} else if e.At < x.log[j].At {
			x.log[j] = *e
		}
	}
	slices.SortFunc(x.log, func(a, b Event) int { return a.before(&b) })
	c := *h
	c.index = x
	return &c
}

// runsOf returns the runs of key in order of their start. The caller must not change them.
func (h *History) runsOf(key string) []Run { return h.indexed().index.runs[key] }

// log returns the earliest copy of each event, in log order. checkEvents verifies that the
// readers agree. The caller must not change the result.
func (h *History) log() []Event { return h.indexed().index.log }
