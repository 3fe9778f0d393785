package harness

import (
	"fmt"
	"slices"
	"time"
)

// Windows that are not faults but restrict where work may run.
const (
	faultDrain  = "drain"
	faultCordon = "cordon"
	faultKept   = "pause-workload"
	FaultAway   = "left-group" // a node's Coordinator has left the group
	FaultAbsent = "absent"     // a node has not joined yet, or a host is vacant; no majority depends on it
)

const (
	eventDraining   = "instance.draining"
	eventUndrained  = "instance.undrained"
	eventCordoned   = "instance.cordoned"
	eventUncordoned = "instance.uncordoned"
	eventAssigned   = "workload.assigned"
	eventMoved      = "workload.moved"
)

// checkPlan checks that, in log order, no group assigns a workload to a draining or cordoned
// instance, and no plan moves a workload off the instance it is pinned to. In a steady state,
// every wanted workload must have an owner, draining instances must be empty, and under Sticky
// the loads of eligible instances may differ by at most one.
func checkPlan(h *History) Verdict {
	var faults []string
	draining, cordoned := map[string]bool{}, map[string]bool{}
	checked, pinned := 0, newPins()
	for _, e := range h.log() {
		if fault := pinned.step(&e, func(id string) bool { return !draining[id] && !cordoned[id] }); fault != "" {
			faults = append(faults, fault)
		}
		switch e.Type {
		case eventDraining, eventUndrained:
			draining[e.Instance] = e.Type == eventDraining
		case eventCordoned, eventUncordoned:
			cordoned[e.Instance] = e.Type == eventCordoned
		case eventAssigned, eventMoved:
			checked++
			if draining[e.Instance] || cordoned[e.Instance] {
				faults = append(faults, fmt.Sprintf("%s: token %d was assigned to %s at revision %d (draining %v, cordoned %v)",
					e.Key, e.Token, e.Instance, e.Revision, draining[e.Instance], cordoned[e.Instance]))
			}
		}
	}
	for i := range h.Rests {
		checked++
		faults = append(faults, h.Rests[i].Faults()...)
	}
	return NewVerdict(CheckPlan, checked, faults)
}

func (r *SteadyState) Faults() (faults []string) {
	bad := func(format string, args ...any) {
		faults = append(faults, fmt.Sprintf("%s in steady state at %v (revision %d on %s): ", r.Group, r.At, r.Revision, r.Node)+fmt.Sprintf(format, args...))
	}
	takers, least, most := 0, r.Wanted, 0
	for _, s := range r.Shares {
		switch {
		case s.Draining && s.Has > 0:
			bad("%s is draining but has %d workloads", s.Instance, s.Has)
		case s.Draining, s.Cordoned:
		default:
			takers++
			least, most = min(least, s.Has), max(most, s.Has)
		}
	}
	if takers == 0 {
		return faults
	}
	if len(r.Nobody) > 0 {
		bad("%v have no owner although %d instances are eligible", r.Nobody, takers)
	}
	if r.Assigner == "sticky" && most-least > 1 {
		bad("loads differ by %d: %+v", most-least, r.Shares)
	}
	return faults
}

// checkHandOver checks that a moved workload starts on its successor within a commit of the
// old run's stop, provided that the old owner released it and no fault was active. External
// members are exempt, because they learn of a grant only from keep-alive responses. Time that
// the successor spends loading a worker's code is not counted: it may not have been asked to
// prepare, or a reload may have changed the code since. Nor is time in which any process loads a
// rollback, because the code that was rolled back must not start.
func checkHandOver(h *History) Verdict {
	var faults []string
	type grant struct {
		key   string
		token uint64
	}
	from := map[grant]uint64{} // for a grant made by a move, the token released for it
	given := map[string]uint64{}
	for _, e := range h.log() {
		switch {
		case e.Type == eventMoved:
			from[grant{e.Key, e.Token}] = given[e.Key]
		case e.Type == eventEnded && byHolder(e.Reason):
			given[e.Key] = e.Token
		case e.Type == eventEnded:
			given[e.Key] = 0
		}
	}
	checked, bound := 0, h.Meta.Bounds.Slack
	if len(from) == 0 {
		return NewVerdict(CheckHandOver, 0, nil)
	}
	for _, key := range h.keys() {
		runs := h.runsOf(key)
		for i := 1; i < len(runs); i++ {
			old, next := runs[i-1], runs[i]
			if old.Own || next.Own || old.Token != from[grant{key, next.Token}] || h.disturbed(old.Stop, next.Start) {
				continue
			}
			checked++
			if gap := next.Start - old.Stop - h.loading(&next, old.Stop); gap > bound {
				faults = append(faults, fmt.Sprintf("%s: token %d in %s stopped at %v, and its successor, token %d in %s, started %v later; the bound is %v",
					key, old.Token, old.Proc, old.Stop, next.Token, next.Proc, gap, bound))
			}
		}
	}
	return NewVerdict(CheckHandOver, checked, faults)
}

// loading returns how long next had to wait for loads of its worker between since and its start,
// including the pauses between attempts.
func (h *History) loading(next *Run, since time.Duration) time.Duration {
	from, to := next.Start, since
	for _, l := range h.Loads {
		meanwhile := l.Key == next.Key && l.Start < next.Start && l.Stop > since
		if meanwhile && (l.Proc == next.Proc || h.isRollback(l)) {
			from, to = min(from, max(l.Start, since)), max(to, min(l.Stop, next.Start))
		}
	}
	return max(0, to-from)
}

// isRollback reports whether l loads a source that its worker had before another one was loaded.
func (h *History) isRollback(l Loading) bool {
	first := l.Start
	for _, other := range h.Loads {
		if other.Key == l.Key && other.Source == l.Source {
			first = min(first, other.Start)
		}
	}
	return slices.ContainsFunc(h.Loads, func(other Loading) bool {
		between := first < other.Start && other.Start < l.Start
		return between && other.OK && other.Key == l.Key && other.Source != l.Source
	})
}

// disturbed reports whether any fault was active between from and until. Draining, cordoning,
// leaving the group and pausing a workload do not count.
func (h *History) disturbed(from, until time.Duration) bool {
	for _, w := range h.Windows {
		if w.From <= until && w.To >= from && w.disturbs() {
			return true
		}
	}
	return false
}
