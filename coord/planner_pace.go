package coord

import (
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

const (
	// Limits of the pause between two planning passes.
	minPlanInterval = 20 * time.Millisecond
	maxPlanInterval = time.Second
	// planBurst is how much pause a planner may defer for workloads that have lost their owners.
	planBurst = 250 * time.Millisecond
)

// planPace limits the planning of a constantly changing group to a sixth of a core: each pass
// requires a pause of five times its duration.
type planPace struct {
	owed  time.Duration // the pause that was still required at ended
	ended time.Time     // end of the last pass
}

// next records a pass and returns the earliest time of the next one, and of the next one if a
// workload has lost its owner.
func (p *planPace) next(began, ended time.Time) (usual, urgent time.Time) {
	p.owed = max(0, p.owed-began.Sub(p.ended)) + min(5*ended.Sub(began), maxPlanInterval)
	p.ended = ended
	return ended.Add(min(max(minPlanInterval, p.owed), maxPlanInterval)), ended.Add(max(minPlanInterval, p.owed-planBurst))
}

// lostOwner reports whether a workload of the group has become free after the revision.
func lostOwner(v *fsm.View, group string, revision uint64) bool {
	events, whole := v.Events(fsm.AfterRevision(revision))
	if !whole {
		return true
	}
	prefix := fsm.WorkloadKey(group, "")
	for e := range events {
		if e.Type == fsm.EventLeaseEnded && strings.HasPrefix(e.Key, prefix) {
			if _, held := v.Lease(e.Key); !held {
				return true
			}
		}
	}
	return false
}
