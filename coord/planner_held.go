package coord

import (
	"fmt"
	"strings"

	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/fsm"
)

// heldBack holds the members to which the planner moves nothing for balance although they have too
// little, with the reason for each.
//
// Only the planner knows its probations. But it marks a plan as complete while it holds moves back, so
// any node can tell: the assigner wants moves that the planner has neither made nor deferred.
type heldBack map[int]string

// heldBack returns the members that are held back now. Call it before simulating a change.
func (pi *planInput) heldBack(v *fsm.View, a placement.Assigner) heldBack {
	if pi.group.Inputs != pi.group.PlannedInputs || pi.underWay > 0 {
		return nil
	}
	moves, _, _ := pi.moves(a, placement.MoveLimits{Most: -1}) // the caller's own plan reports an error
	held := heldBack{}
	for _, m := range moves {
		if m.Cause == placement.CauseRebalance && held[m.To] == "" {
			held[m.To] = pi.whyHeldBack(v, m.To)
		}
	}
	return held
}

// whyHeldBack returns why a member has less than its share, going by the last workload that left it.
func (pi *planInput) whyHeldBack(v *fsm.View, member int) string {
	id, prefix := pi.id(member), fsm.WorkloadKey(pi.group.Name, "")
	isMember := func(who *fsm.Identity) bool { return who.InstanceID == id || pi.members.atSite(who.NodeID) == member }
	for e := range v.EventsBefore(fsm.AfterRevision(v.Revision())) {
		if !strings.HasPrefix(e.Key, prefix) || !isMember(e.Who) {
			continue
		}
		if e.Type == fsm.EventWorkloadFailed {
			return fmt.Sprintf("%s is held back because %s failed there; the loads are evened out once the failed workloads have run for 11 minutes, by default", id, e.Key)
		}
		if e.Type == fsm.EventLeaseEnded && e.EndReason == fsm.EndMoved {
			break
		}
	}
	return "the loads are evened out at the next change of the group's members, workloads or settings"
}

// obstacle returns why the planner does not make a move now, or "".
func (pi *planInput) obstacle(m placement.Move, held heldBack) string {
	switch {
	case m.Cause == placement.CauseRebalance:
		return held[m.To]
	case m.To != placement.None && pi.leases[m.Workload] == nil && pi.unstable[pi.problem.Workloads[m.Workload].Key]:
		return "it has failed, and is retried after a backoff"
	}
	return ""
}
