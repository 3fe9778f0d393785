package coord

import (
	"maps"
	"slices"

	"github.com/miwnode/miwnode/fsm"
)

// failureTracker remembers where the workloads that fail have failed since they last
// did not: the state knows the last instance only, and between two that can't
// run it a workload would never come to the third. A new planner begins anew.
type failureTracker map[string]*failureHistory

// failureHistory is what is known of one of them.
type failureHistory struct {
	revision  uint64   // of the last failure that was noted
	instances []string // where it has failed
}

// apply keeps failing workloads away from where they have failed, for as long
// as there is an instance that has not been tried.
func (t failureTracker) apply(pi *planInput) {
	maps.DeleteFunc(t, func(key string, _ *failureHistory) bool { return pi.failures[key] == nil })
	barred := make(map[int][]int) // instances, by workload
	for w, info := range pi.problem.Workloads {
		f := pi.failures[info.Key]
		if f == nil {
			continue
		}
		h := t.note(info.Key, f)
		var tried []int
		for _, id := range h.instances {
			if i := pi.members.at(id); i != None && i != pi.problem.Current[w] && i != pi.problem.Pinned[w] {
				tried = append(tried, i)
			}
		}
		switch {
		case len(tried) < 2: // Avoid says as much
		case pi.hasUntried(tried, w):
			barred[w] = tried
		default:
			h.instances = []string{f.InstanceID}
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

func (t failureTracker) note(workload string, f *fsm.Failure) *failureHistory {
	h := t[workload]
	if h == nil || f.Count == 1 && h.revision != f.Revision {
		h = &failureHistory{}
		t[workload] = h
	}
	if h.revision != f.Revision {
		h.revision = f.Revision
		if !slices.Contains(h.instances, f.InstanceID) {
			h.instances = append(h.instances, f.InstanceID)
		}
	}
	return h
}

// hasUntried tells whether an instance can take the workload that is none of those.
func (pi *planInput) hasUntried(those []int, workload int) bool {
	for i, in := range pi.problem.Instances {
		if in.Eligible && !slices.Contains(those, i) && pi.members.members[i].Declares(pi.specs[workload]) {
			return true
		}
	}
	return false
}
