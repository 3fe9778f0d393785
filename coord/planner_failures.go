package coord

import (
	"maps"
	"slices"

	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/fsm"
)

// failureTracker remembers the instances on which each workload has failed since it last ran
// successfully. The replicated state holds only the last one, so a workload could otherwise
// alternate between two bad instances and never reach a third. A new planner starts with an
// empty tracker.
type failureTracker map[string]*failureHistory

// failureHistory holds the consecutive failures of one workload.
type failureHistory struct {
	revision  uint64   // revision of the last recorded failure
	instances []string // where it failed; see failureSite
}

// apply keeps failing workloads off the instances on which they have failed, as long as an
// untried instance remains.
func (t failureTracker) apply(pi *planInput) {
	maps.DeleteFunc(t, func(key string, _ *failureHistory) bool { return pi.failures[key] == nil })
	if len(pi.failures) == 0 {
		return
	}
	var barred [][]int // instances, by workload
	for w, info := range pi.problem.Workloads {
		f := pi.failures[info.Key]
		if f == nil {
			continue
		}
		h := t.note(info.Key, f, pi.failedOn[info.Key])
		var tried []int
		for _, id := range h.instances {
			if i := pi.members.atSite(id); i != placement.None && i != pi.problem.Current[w] && i != pi.problem.Pinned[w] {
				tried = append(tried, i)
			}
		}
		switch {
		case len(tried) < 2: // Problem.Avoid covers this case
		case pi.hasUntried(tried, w):
			if barred == nil {
				barred = make([][]int, len(pi.specs))
			}
			barred[w] = tried
		default:
			h.instances = []string{pi.failedOn[info.Key]}
		}
	}
	if len(barred) == 0 {
		return
	}
	can := pi.problem.Can
	pi.problem.Can = func(instance, workload int) bool {
		return !slices.Contains(barred[workload], instance) && (can == nil || can(instance, workload))
	}
}

func (t failureTracker) note(workload string, f *fsm.Failure, site string) *failureHistory {
	h := t[workload]
	if h == nil || f.Count == 1 && h.revision != f.Revision {
		h = &failureHistory{}
		t[workload] = h
	}
	if h.revision != f.Revision {
		h.revision = f.Revision
		if !slices.Contains(h.instances, site) {
			h.instances = append(h.instances, site)
		}
	}
	return h
}

// endedInFailure reports whether the workload's previous grant ended with its latest failure.
func endedInFailure(w *fsm.Workload) bool {
	f := w.Failure
	if f == nil || w.Lease != nil && w.Lease.AcquiredRevision < f.Revision {
		return false
	}
	return w.Last == nil || w.Last.Revision <= f.Revision // a full state does not update Last
}

// failureSite returns the ID of the instance on which the workload last failed. If the failure ended
// a node's process, it returns the ID of that node, which comes back as a new instance.
func failureSite(w *fsm.Workload) string {
	if l := w.Last; l != nil && l.Revision == w.Failure.Revision && !l.Client && orphaned(l.Reason) {
		return l.NodeID
	}
	return w.Failure.InstanceID
}

// atSite returns the member that a result of failureSite refers to, or None.
func (idx *memberIndex) atSite(id string) int {
	if i, ok := idx.byNode[id]; ok {
		return i
	}
	return idx.at(id)
}

// hasUntried reports whether an instance outside those can take the workload.
func (pi *planInput) hasUntried(those []int, workload int) bool {
	for i, in := range pi.problem.Instances {
		if in.Eligible && !slices.Contains(those, i) && pi.members.members[i].Declares(pi.specs[workload]) {
			return true
		}
	}
	return false
}
