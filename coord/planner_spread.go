package coord

import (
	"math"
	"slices"

	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/fsm"
)

// readOtherWork sets the OtherWork of the instances.
//
// Planners that read the same state would all prefer the same instance. Each therefore assumes that
// the groups whose names sort before its own take the instances with the least work first.
func (pi *planInput) readOtherWork(v *fsm.View) {
	instances := pi.problem.Instances
	work := make([]int, 0, len(instances))
	for _, s := range pi.group.Members() {
		held, arriving := s.Work()
		work = append(work, held+arriving)
	}
	mayPlace := pi.group.Inputs != pi.group.PlannedInputs || slices.Contains(pi.owners, placement.None)
	if mayPlace {
		addToLeast(work, receivers(pi.problem), unplacedBefore(v, pi.group.Name))
	}

	// The group's own leases are not other work.
	for w, l := range pi.leases {
		switch {
		case l == nil:
		case l.State == fsm.Held && l.Note.To == "": // the common case needs no lookup
			subtractOne(work, pi.owners[w])
		default:
			subtractOne(work, pi.members.at(l.Who.InstanceID))
			subtractOne(work, pi.members.at(l.Note.To))
		}
	}
	for i := range instances {
		instances[i].OtherWork = work[i]
	}
}

// receivers returns the eligible instances in the order in which Sticky breaks a tie between them.
func receivers(p placement.Problem) []int {
	order := slices.DeleteFunc(p.JoinOrder(), func(i int) bool { return !p.Instances[i].Eligible })
	if slices.ContainsFunc(p.Workloads, func(w placement.WorkloadInfo) bool { return w.MovedRevision > 0 }) {
		slices.Reverse(order) // newest first, except in the group's first placement
	}
	return order
}

// ignoresReturn reports whether the group's workload goes to the instance with the least work, even if
// its previous owner has restarted. The last replica to stop had all the work, and no rebalancing
// would take the only workload of a group from it again.
func (pi *planInput) ignoresReturn(cfg Planning) bool {
	return pi.group.Settings.Assigner == fsm.AssignSticky && pi.group.WantedCount() == 1 && cfg.RestartGrace == 0
}

func subtractOne(work []int, instance int) {
	if instance != placement.None {
		work[instance]--
	}
}

// addToLeast adds n to work, one at a time, each to the first of the receivers that has the least.
func addToLeast(work, receivers []int, n int) {
	for n > 0 && len(receivers) > 0 {
		least := math.MaxInt
		for _, i := range receivers {
			least = min(least, work[i])
		}
		for _, i := range receivers {
			if n > 0 && work[i] == least {
				work[i]++
				n--
			}
		}
	}
}

// maxOtherWorkloads limits how many workloads of other groups a plan reads. Every planner reads them,
// so the cost grows with the square of the number of groups.
const maxOtherWorkloads = 200

// unplacedBefore estimates how many workloads the sticky groups before the named one are about to
// place. Only the remainder of a group counts: if it has 7 for 3 members, each gets 2 in any case.
func unplacedBefore(v *fsm.View, name string) int {
	var small, read, workloads, found, large int
	for g := range v.Groups() {
		if g.Name >= name {
			break
		}
		switch {
		case g.MemberCount() == 0 || g.Settings.Assigner != fsm.AssignSticky:
		case g.WantedCount() <= maxOtherWorkloads:
			if small++; workloads < maxOtherWorkloads {
				read, workloads = read+1, workloads+g.WantedCount()
				found += unplaced(v, g) % g.MemberCount()
			}
		case g.Inputs != g.PlannedInputs:
			large++
		}
	}
	return found*small/max(read, 1) + large // extrapolated from the groups that were read
}

// unplaced counts the workloads of g that need a new owner and have no successor.
func unplaced(v *fsm.View, g *fsm.Group) (n int) {
	for w := range g.Workloads("") {
		needsOwner := w.Lease == nil
		if !needsOwner && w.Successor() == "" {
			s, live := v.Session(w.Lease.SessionID)
			needsOwner = live && s.Draining()
		}
		if needsOwner && w.Pause == nil {
			n++
		}
	}
	return n
}
