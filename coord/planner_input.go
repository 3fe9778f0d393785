package coord

import (
	"cmp"
	"math"
	"slices"
	"strings"

	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/fsm"
)

// planInput is the planner's view of a group, read from one fsm.View.
type planInput struct {
	group   *fsm.Group
	members *memberIndex
	search  *fsm.CrashSearch // may be nil
	// problem is the input of the Assigner. Its Current holds each workload's preferred
	// instance: the owner, the named successor, or a previous owner that has restarted.
	problem placement.Problem
	// owners holds each workload's owner or named successor, strictly as recorded in the
	// replicated state.
	owners   []int
	specs    []*fsm.Spec
	leases   []*fsm.Lease // nil for a workload without an owner
	underWay int          // rebalancing moves in flight
	// waiting holds the workloads that must not be assigned now.
	waiting  []waitingWorkload
	failures map[string]*fsm.Failure // by workload
	failedOn map[string]string       // by workload; see failureSite
	unstable map[string]bool         // workloads whose runs have failed recently
	// reserved holds the waiting workloads that are in problem only to keep their places.
	reserved []int
	// unprepared counts running workloads whose failure ended no grant, such as a successor's
	// failed Prepare.
	unprepared int
	suspects   map[int]int // the workloads that separateSuspects has pinned, and their positions in the search
	measured   bool        // the assigner has measured loads to even out
}

// waitingWorkload is a workload that must not be assigned now.
type waitingWorkload struct {
	workload fsm.Workload
	why      string
}

// delayFunc returns why an unowned workload must wait, or "" if it need not.
type delayFunc func(w *fsm.Workload, pi *planInput) (why string)

// newPlanInput reads the group. Its cost grows with the number of workloads and members.
func newPlanInput(v *fsm.View, g *fsm.Group, wait delayFunc) *planInput {
	pi := &planInput{group: g, search: v.CrashSearch(), failures: make(map[string]*fsm.Failure), failedOn: make(map[string]string), unstable: make(map[string]bool)}
	n := g.WantedCount()
	p := &pi.problem
	p.Workloads = make([]placement.WorkloadInfo, 0, n)
	pi.owners, pi.specs, pi.leases = make([]int, 0, n), make([]*fsm.Spec, 0, n), make([]*fsm.Lease, 0, n)
	p.Current, p.Pinned, p.Avoid = make([]int, 0, n), make([]int, 0, n), make([]int, 0, n)

	pi.members = pi.readMembers()
	var w fsm.Workload // escapes, so one variable serves all iterations
	for w = range g.Workloads("") {
		if w.Failure != nil {
			pi.failures[w.Key], pi.failedOn[w.Key] = w.Failure, failureSite(&w)
			if endedInFailure(&w) {
				pi.unstable[w.Key] = true
			} else if w.Lease != nil && w.Lease.State == fsm.Held {
				pi.unprepared++
			}
		}
		if why := pi.waitReason(&w, wait); why != "" {
			pi.waiting = append(pi.waiting, waitingWorkload{w, why})
			// Balanced would shift every slice while the workload waits, and back afterwards.
			if g.Settings.Assigner != fsm.AssignBalanced || w.Pause != nil || w.Lease != nil {
				continue
			}
			pi.reserved = append(pi.reserved, len(p.Workloads))
		}
		pi.add(&w)
	}
	pi.readDeclarations(v)
	if g.Settings.Assigner == fsm.AssignSticky {
		pi.readOtherWork(v)
	}
	return pi
}

// memberIndex looks up the members of a group by instance ID and by node ID.
type memberIndex struct {
	members    []*fsm.Member
	sessions   []*fsm.Session // of the members
	byInstance map[string]int
	byNode     map[string]int // excludes client sessions
	firstJoin  uint64         // revision of the earliest join
	lastJoin   uint64
	eligible   int // members that accept new workloads
}

func (idx *memberIndex) at(instanceID string) int {
	if i, ok := idx.byInstance[instanceID]; ok {
		return i
	}
	return placement.None
}

func (pi *planInput) readMembers() *memberIndex {
	n := pi.group.MemberCount()
	idx := &memberIndex{byInstance: make(map[string]int, n), byNode: make(map[string]int), firstJoin: math.MaxUint64}
	idx.members, pi.problem.Instances = make([]*fsm.Member, 0, n), make([]placement.InstanceInfo, 0, n)
	for m, s := range pi.group.Members() {
		i := len(pi.problem.Instances)
		idx.members, idx.sessions = append(idx.members, m), append(idx.sessions, s)
		idx.firstJoin, idx.lastJoin = min(idx.firstJoin, m.JoinedRevision), max(idx.lastJoin, m.JoinedRevision)
		idx.byInstance[s.InstanceID] = i
		if !s.Client {
			idx.byNode[s.NodeID] = i
		}
		pi.problem.Instances = append(pi.problem.Instances, placement.InstanceInfo{
			ID: s.InstanceID, JoinedRevision: s.Revision, Position: s.Position, Zone: s.Zone, Labels: pi.labels(s.Labels),
			Capacity: m.Capacity, Eligible: !s.Draining() && !s.Cordoned(), Draining: s.Draining(),
		})
		if pi.problem.Instances[i].Eligible {
			idx.eligible++
		}
	}
	return idx
}

// labels converts labels for a custom assigner. The built-in ones do not read them.
func (pi *planInput) labels(labels []fsm.Label) map[string]string {
	if pi.group.Settings.Assigner != fsm.AssignCustom {
		return nil
	}
	return labelMap(labels)
}

func labelMap(labels []fsm.Label) map[string]string {
	if len(labels) == 0 {
		return nil
	}
	m := make(map[string]string, len(labels))
	for _, l := range labels {
		m[l.Key] = l.Value
	}
	return m
}

// waitReason returns why a workload is left out of the problem, or "" if it is included.
func (pi *planInput) waitReason(w *fsm.Workload, wait delayFunc) string {
	switch l := w.Lease; {
	case w.Pause != nil:
		return "it is paused"
	case pi.search.Delays(w.LeaseKey):
		return "it may kill its process, and waits for a voter"
	case l == nil:
		if wait != nil {
			return wait(w, pi)
		}
	case l.Group != pi.group.Name:
		return "its key is held outside the group"
	case l.State == fsm.Revoked:
		return "its lease was revoked, and its holder still has time to stop"
	case l.State == fsm.Barred:
		return "its key is temporarily barred"
	}
	return ""
}

// add adds the workload to the problem.
func (pi *planInput) add(w *fsm.Workload) {
	members := pi.members
	info := placement.WorkloadInfo{Key: w.Key, Weight: w.Weight, Labels: pi.labels(w.Labels)}
	if pi.usesLoads() {
		info.Load, info.Measured = w.Load.Rate, w.Load.Measured
		pi.measured = pi.measured || info.Load > 0
	}
	owner, preferred := placement.None, placement.None
	pin := members.pinOf(w.Pin)
	if l := w.Lease; l == nil {
		if w.Last != nil {
			info.MovedRevision = w.Last.Revision
		}
		// A cordoned instance keeps its workloads, but fsm grants it no new ones.
		if back := members.returned(w.Last); back != placement.None && !endedInFailure(w) && pi.problem.Instances[back].Eligible {
			preferred = back
		}
	} else {
		info.MovedRevision = l.AcquiredRevision
		preferred = members.at(l.Who.InstanceID)
		owner = preferred
		if to := l.Note.To; to != "" {
			owner = members.at(to)
			switch {
			case owner == placement.None:
			case pi.problem.Instances[owner].Draining:
				owner = placement.None
			case l.Note.By != fsm.ByPlanner:
				pin = owner // an operator's move acts as a pin while it is in flight
			case owner != preferred && owner != pin && pi.mayStay(preferred, w.Spec):
				pi.underWay++
			}
		} else if l.State == fsm.Transferring {
			owner = placement.None
		}
		if owner != placement.None {
			preferred = owner
		}
	}
	avoid := placement.None
	if w.Failure != nil {
		avoid = members.atSite(pi.failedOn[w.Key])
	}
	p := &pi.problem
	p.Workloads = append(p.Workloads, info)
	pi.owners, pi.specs, pi.leases = append(pi.owners, owner), append(pi.specs, w.Spec), append(pi.leases, w.Lease)
	p.Current, p.Pinned, p.Avoid = append(p.Current, preferred), append(p.Pinned, pin), append(p.Avoid, avoid)
}

// usesLoads reports whether the group has measured loads, even if all are 0, and an assigner that reads them.
func (pi *planInput) usesLoads() bool {
	assigner := pi.group.Settings.Assigner
	return pi.group.LoadsRevision != 0 && (assigner == fsm.AssignSticky || assigner == fsm.AssignCustom)
}

// mayStay reports whether the workload could stay on its owner, so that moving it only serves
// balance.
func (pi *planInput) mayStay(owner int, workload *fsm.Spec) bool {
	return owner != placement.None && !pi.problem.Instances[owner].Draining && pi.members.members[owner].Declares(workload)
}

// hasAlternative reports whether an instance other than the given one can take the workload.
func (pi *planInput) hasAlternative(instanceID string, workload *fsm.Spec) bool {
	for i, m := range pi.members.members {
		if in := &pi.problem.Instances[i]; in.Eligible && in.ID != instanceID && m.Declares(workload) {
			return true
		}
	}
	return false
}

// pinOf returns the member that a pin refers to: the pinned instance or, if that is gone, the
// current instance of the same node.
func (idx *memberIndex) pinOf(pin *fsm.Pin) int {
	if pin == nil {
		return placement.None
	}
	if i := idx.at(pin.InstanceID); i != placement.None {
		return i
	}
	if i, ok := idx.byNode[pin.NodeID]; ok && pin.NodeID != "" {
		return i
	}
	return placement.None
}

// returned returns the member that replaces a previous owner which died without releasing the
// workload: the current instance of the same node.
func (idx *memberIndex) returned(last *fsm.LastOwner) int {
	if last == nil || last.Client || !orphaned(last.Reason) {
		return placement.None
	}
	if i, ok := idx.byNode[last.NodeID]; ok {
		return i
	}
	return placement.None
}

// outlasted reports whether the previous owner was a client that closed its session while a
// current member was in the group. That is a departure, not a restart of the whole group.
func (idx *memberIndex) outlasted(last *fsm.LastOwner) bool {
	return last.Client && last.Reason == fsm.EndClosed && idx.firstJoin <= last.Revision
}

// orphaned reports whether a grant that ended for this reason was never released.
func orphaned(reason fsm.EndReason) bool {
	switch reason {
	case fsm.EndExpired, fsm.EndClosed, fsm.EndCrashed, fsm.EndRestarted:
		return true
	}
	return false
}

// readDeclarations sets problem.Can. Members with the same catalog or runtimes, the usual case,
// share one row.
func (pi *planInput) readDeclarations(v *fsm.View) {
	byDeclaration := make(map[string][]uint64)
	rows := make([][]uint64, len(pi.members.members))
	some := false
	for i, m := range pi.members.members {
		// The group wants every workload of a member's catalog, so one of the same length has them all.
		if c, ok := v.Catalog(m.CatalogHash); m.All || ok && c.Len() == pi.group.WantedCount() {
			continue
		}
		declaration := cmp.Or(m.CatalogHash, strings.Join(m.Runtimes, "\n"))
		row, known := byDeclaration[declaration]
		if !known || declaration == "" {
			row = pi.declaredBy(m)
			byDeclaration[declaration] = row
		}
		rows[i], some = row, some || row != nil
	}
	if some {
		pi.problem.Can = func(instance, workload int) bool {
			row := rows[instance]
			return row == nil || row[workload/64]>>(workload%64)&1 != 0
		}
	}
}

// declaredBy returns the bit set of the workloads that m declares, or nil if it declares all.
func (pi *planInput) declaredBy(m *fsm.Member) []uint64 {
	row, count := make([]uint64, (len(pi.specs)+63)/64), 0
	add := func(w int) {
		row[w/64] |= 1 << (w % 64)
		count++
	}
	if len(m.Keys) == 0 {
		for w, spec := range pi.specs {
			if m.Declares(spec) {
				add(w)
			}
		}
	}
	for _, key := range m.Keys {
		if w, ok := slices.BinarySearchFunc(pi.specs, key, func(s *fsm.Spec, key string) int { return strings.Compare(s.Key, key) }); ok {
			add(w)
		}
	}
	if count == len(pi.specs) {
		return nil
	}
	return row
}

// withOwners returns the problem with Current set to owners.
func (pi *planInput) withOwners() placement.Problem {
	p := pi.problem
	p.Current = pi.owners
	return p
}

// noBalance allows no rebalancing moves.
var noBalance = placement.MoveLimits{UnderWay: math.MaxInt}

// moves calls the Assigner and returns the moves that its result requires.
func (pi *planInput) moves(a placement.Assigner, limits placement.MoveLimits) (now, later []placement.Move, err error) {
	to, err := placement.Place(a, pi.problem)
	if err != nil {
		return nil, nil, err
	}
	for _, w := range pi.reserved {
		to[w] = placement.None
	}
	if len(pi.unstable) > 0 && pi.group.Settings.Assigner == fsm.AssignSticky {
		pi.keepHealthy(to)
	}
	now, later = placement.Moves(pi.withOwners(), to, limits)
	for i := range now {
		m := &now[i]
		switch _, suspect := pi.suspects[m.Workload]; {
		case suspect && m.To != placement.None && m.To == pi.problem.Pinned[m.Workload]:
			m.Because = "it ran on the last nodes that died, so it is kept apart from other such work"
		case m.Cause != placement.CauseOwnerless || m.To == placement.None:
		case pi.leases[m.Workload] != nil:
			m.Because = "its owner is stopping, and it has no successor"
		case m.To == pi.problem.Current[m.Workload]:
			m.Because = pi.problem.Instances[m.To].ID + " had it before it was restarted"
		}
	}
	return now, later, nil
}
