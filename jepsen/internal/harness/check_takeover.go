package harness

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// checkTakeOver checks that a wanted key runs again within an election, a TTL and a commit
// once a majority of the nodes is undisturbed. It measures the longest stable period of each
// gap. The start or end of any fault restarts the bound, and faults that hit a majority or
// withhold the key suspend it.
func checkTakeOver(h *History) Verdict {
	var faults []string
	checked, bound := 0, h.Meta.Bounds.takeOver()
	stable := h.stablePeriod()
	for _, key := range h.Meta.Bounds.Wanted {
		free := time.Duration(0) // when the last run stopped
		check := func(until time.Duration, what string) {
			checked++
			if until-free <= bound {
				return
			}
			if from, d := stable(key, free, until); d > bound {
				faults = append(faults, fmt.Sprintf("%s: %s at %v, free since %v, undisturbed for %v from %v; the bound is %v", key, what, until, free, d, from, bound))
			}
		}
		for _, r := range h.runsOf(key) {
			if r.Start > free {
				check(r.Start, fmt.Sprintf("token %d started in %s", r.Token, r.Proc))
			}
			free = max(free, r.Stop)
		}
		if free < h.Meta.Length {
			check(h.Meta.Length, "still not running")
		}
	}
	return NewVerdict(CheckTakeOver, checked, faults)
}

// stablePeriod returns a function that finds the longest period between from and until in
// which no fault starts or ends, a majority of the nodes is unaffected, and the key is not
// withheld.
func (h *History) stablePeriod() func(key string, from, until time.Duration) (at, d time.Duration) {
	type edge struct {
		at    time.Duration
		w     *Window
		delta int
	}
	var edges []edge
	for i := range h.Windows {
		w := &h.Windows[i]
		if w.Fault == FaultAbsent || IsHTTPFault(w.Fault) {
			continue
		}
		edges = append(edges, edge{w.From, w, 1}, edge{min(w.To, h.Meta.Length), w, -1})
	}
	slices.SortStableFunc(edges, func(a, b edge) int { return cmp.Compare(a.at, b.at) })
	minority := (len(h.Meta.Nodes) - 1) / 2
	return func(key string, from, until time.Duration) (at, longest time.Duration) {
		faults := map[string]int{} // active faults, by node
		kept := 0                  // active windows that withhold the key
		begin, stable := from, true
		close := func(end time.Duration) {
			if stable && end-begin > longest {
				at, longest = begin, end-begin
			}
			begin = max(begin, end)
		}
		for _, e := range edges {
			if e.at > until {
				break
			}
			close(max(from, e.at))
			hit := 0
			for _, n := range e.w.Nodes {
				faults[n] += e.delta
			}
			if slices.Contains(e.w.Keys, key) {
				kept += e.delta
			}
			for _, n := range faults {
				if n > 0 {
					hit++
				}
			}
			stable = hit <= minority && kept == 0
		}
		close(until)
		return at, longest
	}
}
