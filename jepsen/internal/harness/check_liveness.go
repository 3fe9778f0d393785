package harness

import (
	"fmt"
	"slices"
	"time"
)

const livenessCheck = "liveness"

// unownedListedAfter is the documented time after which status lists work without an owner.
const unownedListedAfter = 11 * time.Second

// checkLiveness checks that a wanted key either makes progress or is listed as needing attention.
// Faults restart and suspend the bounds as in checkTakeOver, but drains and cordons do not: work
// that no instance may take must be listed.
func checkLiveness(h *History) Verdict {
	b := h.Meta.Bounds
	if b.Stall == 0 {
		return NewVerdict(livenessCheck, 0, nil)
	}
	var faults []string
	checked := 0
	for _, key := range b.Wanted {
		check := func(what, node string, from, until, bound time.Duration) {
			if until <= from {
				return
			}
			checked++
			if until-from <= bound {
				return
			}
			if at, d := h.excuses(key, node).stablePeriod()(key, from, until); d > bound {
				faults = append(faults, fmt.Sprintf("%s: %s from %v until %v, and no node listed it for %v from %v; the bound is %v", key, what, from, until, d, at, bound))
			}
		}
		idle, idleBound := time.Duration(0), b.takeOver()+unownedListedAfter
		for _, r := range h.runsOf(key) {
			check("it did not run", "", idle, r.Start, idleBound)
			if r.Hung != 0 {
				check("its run in "+r.Proc+" hung", r.Node, max(r.Hung, r.Start), min(r.Stop, h.Meta.Length), b.Stall+b.Election+b.Slack)
			}
			idle = max(idle, r.Stop)
		}
		check("it did not run", "", idle, h.Meta.Length, idleBound)
	}
	return NewVerdict(livenessCheck, checked, faults)
}

// excuses returns a history of the windows that restart or suspend the liveness bounds of key.
// node is where it hangs, or "".
func (h *History) excuses(key, node string) *History {
	e := &History{Meta: h.Meta}
	for _, w := range h.Windows {
		if !w.disturbs() && w.Fault != faultKept {
			continue
		}
		if slices.Contains(w.Nodes, node) {
			w.Keys = []string{key}
		}
		e.Windows = append(e.Windows, w)
	}
	for _, l := range h.Listings {
		if slices.Contains(l.Keys, key) {
			e.Windows = append(e.Windows, Window{From: l.At, To: l.At})
		}
	}
	return e
}
