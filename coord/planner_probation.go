package coord

import (
	"maps"
	"time"

	"github.com/miwnode/miwnode/coord/internal/loads"
	"github.com/miwnode/miwnode/coord/placement"
)

// probationFactor is the length of the probation as a multiple of Backoff.Max.
const probationFactor = 10

// probation holds the workloads that have failed recently, by key. A retry on another instance
// makes the loads uneven. Evening them out restarts a healthy workload, which is worthwhile
// only once the failed one is likely to stay where it is.
type probation map[string]probationEntry

type probationEntry struct {
	failedOn string    // see failureSite
	until    time.Time // zero while the replicated state records the failure
}

// apply marks the workloads on probation as unstable. It reports whether a probation has ended,
// and when the next one will.
func (p probation) apply(pi *planInput, now time.Time, length time.Duration) (ended bool, next time.Time) {
	for key, e := range p {
		if !pi.unstable[key] && e.until.IsZero() {
			e.until = now.Add(length)
			p[key] = e
		}
	}
	for key := range pi.unstable {
		p[key] = probationEntry{failedOn: pi.failedOn[key]}
	}
	if len(p) == 0 {
		return false, time.Time{}
	}
	for w, info := range pi.problem.Workloads {
		e := p[info.Key]
		if e.until.IsZero() {
			continue
		}
		// Rebalancing must not send it back to where it failed.
		if i := pi.members.atSite(e.failedOn); pi.problem.Avoid[w] == placement.None && i != pi.problem.Current[w] {
			pi.problem.Avoid[w] = i
		}
		if now.Before(e.until) {
			pi.unstable[info.Key], next = true, earliest(next, e.until)
		} else {
			ended = true
		}
	}
	return ended, next
}

// prune forgets the probations that have ended, and reports whether there were any.
func (p probation) prune(now time.Time) bool {
	n := len(p)
	maps.DeleteFunc(p, func(_ string, e probationEntry) bool { return !e.until.IsZero() && !now.Before(e.until) })
	return len(p) < n
}

// keepHealthy removes from to the moves of healthy workloads that only make room for unstable
// ones. A move remains if it is required, or improves the loads of the healthy workloads alone.
func (pi *planInput) keepHealthy(to placement.Assignment) {
	p, table := &pi.problem, pi.loads()
	var optional []int
	unstable := false
	for w, from := range pi.owners {
		if from != placement.None {
			table.Remove(w, from)
		}
		switch {
		case pi.unstable[p.Workloads[w].Key]:
			unstable = true
		case to[w] == placement.None:
		case from != to[w] && p.Pinned[w] != to[w] && pi.mayStay(from, pi.specs[w]):
			table.Add(w, from)
			optional = append(optional, w)
		default:
			table.Add(w, to[w])
		}
	}
	if !unstable {
		return
	}
	for _, w := range optional {
		from, size := pi.owners[w], table.Size(w)
		if table.Load[from]-table.Load[to[w]] < size*(1+loads.Rounding) && table.Room(from) > -loads.Rounding {
			to[w] = from
			continue
		}
		table.Remove(w, from)
		table.Add(w, to[w])
	}
}
