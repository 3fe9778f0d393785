// Package groupload adds up the measured loads of a group for display. Unlike the planner, it does
// not estimate: a workload that has not been measured counts as 0.
package groupload

import "github.com/miwnode/miwnode/fsm"

// Sums holds the load of each instance, by instance ID. The load of workloads without an owner has
// the empty ID.
type Sums map[string]float64

// Current returns the loads of the present owners, or nil if the group has no loads.
func Current(g *fsm.Group) Sums { return sum(g, owner) }

// After returns the loads once the transfers under way and the given moves are complete, or nil if
// the group has no loads. moves maps workloads to their new owners.
func After(g *fsm.Group, moves map[string]string) Sums {
	return sum(g, func(w fsm.Workload) string {
		if to, moved := moves[w.Key]; moved {
			return to
		}
		if w.Successor() != "" || w.Lease != nil && w.Lease.State != fsm.Held {
			return w.Successor()
		}
		return owner(w)
	})
}

func owner(w fsm.Workload) string {
	if w.Lease == nil || w.Lease.State == fsm.Barred {
		return ""
	}
	return w.Lease.Who.InstanceID
}

func sum(g *fsm.Group, ownerOf func(fsm.Workload) string) Sums {
	if g.LoadsRevision == 0 {
		return nil
	}
	sums := Sums{}
	for w := range g.Workloads("") {
		sums[ownerOf(w)] += w.Load.Rate
	}
	return sums
}

// Imbalance returns the load of the busiest member over the mean, or 1 if all are idle. It considers
// only the members that accept work, and ok is false if there is none.
func (s Sums) Imbalance(g *fsm.Group) (ratio float64, ok bool) {
	var busiest, total, members float64
	for _, m := range g.Members() {
		if !m.Draining() && !m.Cordoned() {
			busiest, total, members = max(busiest, s[m.InstanceID]), total+s[m.InstanceID], members+1
		}
	}
	if total == 0 {
		return 1, members > 0
	}
	return busiest * members / total, true
}
