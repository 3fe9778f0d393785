package coord

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/fsm"
)

// separateSuspects pins the suspects of a crash search evenly to the members, so that the next death
// clears most of them. A single death changes nothing.
func (pi *planInput) separateSuspects(v *fsm.View) {
	search := pi.search
	if search == nil || search.Deaths < 2 || !pi.group.Settings.SeparatesSuspects() {
		return
	}
	p := &pi.problem
	pi.suspects = map[int]int{}
	hasFirst := false
	for w, spec := range pi.specs {
		n, suspect := search.Workload(fsm.WorkloadKey(pi.group.Name, spec.Key))
		if suspect && p.Pinned[w] == placement.None && pi.failures[spec.Key] == nil { // a stall names its run
			pi.suspects[w], hasFirst = n, hasFirst || n == 0
		}
	}
	survivors, returned := pi.suspectTargets(search)
	if hasFirst { // this reads every lease of the members, so it is done only for the suspect that is left last
		pi.sortBySuspectSingletons(v, search, survivors)
	}
	for w, n := range pi.suspects {
		// Suspects are dealt out in turn. The dead node's part runs on the survivors until that node is back.
		turn, round := n%(len(survivors)+1), n/(len(survivors)+1)
		owner := pi.owners[w]
		placed := pi.mayStay(owner, pi.specs[w])
		belongsToReturned := turn == len(survivors) && returned != placement.None
		switch {
		case belongsToReturned && (!placed || p.Workloads[w].MovedRevision < pi.members.members[returned].JoinedRevision):
			p.Pinned[w] = returned
		case placed:
			p.Pinned[w] = owner
		case turn < len(survivors):
			p.Pinned[w] = survivors[turn]
		case len(survivors) > 0:
			p.Pinned[w] = survivors[round%len(survivors)]
		}
	}
	if returned != placement.None {
		survivors = append(survivors, returned)
	}
	pi.levelSuspects(survivors)
}

// levelSuspects repins suspects from members that have more than their part, as when others were away
// at the last death. Pins that pile up would slow the search, and keep the group uneven until it ends.
func (pi *planInput) levelSuspects(members []int) {
	pinned, counts := pi.problem.Pinned, map[int]int{}
	for w := range pi.suspects {
		counts[pinned[w]]++
	}
	for _, w := range slices.Sorted(maps.Keys(pi.suspects)) {
		if from := pinned[w]; slices.Contains(members, from) {
			to := slices.MinFunc(members, func(x, y int) int { return cmp.Compare(counts[x], counts[y]) })
			if counts[from] > counts[to]+1 && pi.members.members[to].Declares(pi.specs[w]) {
				pinned[w], counts[from], counts[to] = to, counts[from]-1, counts[to]+1
			}
		}
	}
}

// suspectTargets returns the member that has taken the place of the last dead node, or None, and the
// other eligible members. Of those, the newest comes first: a fault that kills every process in time
// strikes it last. A confirmed culprit gets the oldest instead, so that it tries them all.
func (pi *planInput) suspectTargets(search *fsm.CrashSearch) (survivors []int, returned int) {
	returned = placement.None
	for i, s := range pi.members.sessions { // in join order
		if !pi.problem.Instances[i].Eligible {
			continue
		}
		survivors = append(survivors, i)
		if s.Revision >= search.Revision && (returned == placement.None || s.NodeID == search.NodeID) {
			returned = i
		}
	}
	survivors = slices.DeleteFunc(survivors, func(i int) bool { return i == returned })
	if search.Culprit == "" {
		slices.Reverse(survivors)
	}
	return survivors, returned
}

// sortBySuspectSingletons puts the members that run suspect singletons last. A singleton cannot be pinned,
// so the workloads must keep away from it.
func (pi *planInput) sortBySuspectSingletons(v *fsm.View, search *fsm.CrashSearch, members []int) {
	singletons := map[int]int{}
	for _, i := range members {
		for l := range v.SessionLeases(pi.members.members[i].SessionID) {
			if l.Group == "" && search.Suspects(l.Key) {
				singletons[i]++
			}
		}
	}
	slices.SortStableFunc(members, func(x, y int) int { return cmp.Compare(singletons[x], singletons[y]) })
}

// movesSuspect reports whether a suspect is pinned to another member than its owner. That ignores the
// loads, so other workloads must make up for it.
func (pi *planInput) movesSuspect() bool {
	for w := range pi.suspects {
		if pin := pi.problem.Pinned[w]; pin != placement.None && pin != pi.owners[w] {
			return true
		}
	}
	return false
}

// searchTimer follows the deadline of a crash search on the planner's clock.
type searchTimer struct {
	search   *fsm.CrashSearch // as last seen
	deadline time.Time
	suspects int // that the last pass has pinned
}

// followSearch separates the suspects until the search ends, and then has the group rebalanced. It
// returns when it must be called again, or zero.
func (pl *plannerLoop) followSearch(ctx context.Context, v *fsm.View, pi *planInput, now time.Time) (next time.Time) {
	t, search := &pl.search, pi.search
	if search != nil && search != t.search {
		t.search, t.deadline = search, now.Add(search.TimeLeft(v))
	}
	holds := slices.ContainsFunc(pi.waiting, func(w waitingWorkload) bool { return w.workload.CrashHold() != nil })
	switch {
	case search == nil:
	case now.Before(t.deadline):
		if pi.separateSuspects(v); len(pi.suspects) > 0 || holds {
			next = t.deadline
		}
	case holds:
		// The state has no clock, so an idle cluster needs an entry. A plan without moves changes nothing else.
		pl.propose(ctx, proposals(pi.group, pi, pl.lease.Token(), nil, true), now, pi.group.Inputs)
		next = now.Add(time.Second)
	}
	pl.needsBalance = pl.needsBalance || len(pi.suspects) != t.suspects || pi.movesSuspect()
	t.suspects = len(pi.suspects)
	return next
}
