package coord

import (
	"fmt"
	"strings"

	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/fsm"
)

// heldBack describes the members that have less than their share, but to which the planner moves nothing.
//
// Only the planner knows which workloads are on probation. Other nodes infer it: the planner has marked
// its plan as complete, and yet the assigner still wants to rebalance.
type heldBack struct {
	why    map[int]string // by member
	failed map[string]int // the workloads that have failed on those members
}

// heldBack returns the members that are held back, given the moves that the assigner wants now.
func (pi *planInput) heldBack(v *fsm.View, moves []placement.Move) heldBack {
	held := heldBack{map[int]string{}, map[string]int{}}
	if pi.group.Inputs != pi.group.PlannedInputs || pi.underWay > 0 {
		return held
	}
	for _, m := range moves {
		if m.Cause != placement.CauseRebalance || held.why[m.To] != "" {
			continue
		}
		failed := pi.recentFailures(v, m.To)
		if len(failed) == 0 {
			held.why[m.To] = "the loads are evened out at the next change of the group's members, workloads or settings"
			if pi.measured {
				held.why[m.To] = "the loads are evened out about 30 s after a member reports a change, unless earlier moves are still being measured, did not help, or showed that " + pi.id(m.To) + " cannot keep up"
			}
			continue
		}
		held.why[m.To] = fmt.Sprintf("%s is held back because %s failed there; rebalancing resumes once that workload has run without a failure, by default for 11 minutes",
			pi.id(m.To), fsm.WorkloadKey(pi.group.Name, failed[0]))
		for _, key := range failed {
			held.failed[key] = m.To
		}
	}
	return held
}

// recentFailures returns the workloads that have failed on a member since one last moved away from it,
// the latest first.
func (pi *planInput) recentFailures(v *fsm.View, member int) (workloads []string) {
	id, prefix := pi.id(member), fsm.WorkloadKey(pi.group.Name, "")
	isMember := func(who *fsm.Identity) bool { return who.InstanceID == id || pi.members.atSite(who.NodeID) == member }
	for e := range v.EventsBefore(fsm.AfterRevision(v.Revision())) {
		switch key, inGroup := strings.CutPrefix(e.Key, prefix); {
		case !inGroup || !isMember(e.Who):
		case e.Type == fsm.EventWorkloadFailed:
			workloads = append(workloads, key)
		case e.Type == fsm.EventLeaseEnded && e.EndReason == fsm.EndMoved:
			return workloads
		}
	}
	return workloads
}

// simulateProbation prepares for a plan after a change. The planner then moves healthy workloads to any
// member, but leaves the failed ones where they are.
func (pi *planInput) simulateProbation(held heldBack) {
	for w, info := range pi.problem.Workloads {
		if member, failed := held.failed[info.Key]; failed && pi.owners[w] != placement.None && pi.owners[w] != member {
			pi.unstable[info.Key], pi.problem.Avoid[w] = true, member
		}
	}
}

// obstacle returns why the planner does not make a move now, or "".
func (pi *planInput) obstacle(m placement.Move, held heldBack) string {
	switch {
	case m.Cause == placement.CauseRebalance:
		return held.why[m.To]
	case m.To != placement.None && pi.leases[m.Workload] == nil && pi.unstable[pi.problem.Workloads[m.Workload].Key]:
		return "it has failed, and is retried after a backoff"
	}
	return ""
}
