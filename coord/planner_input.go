package coord

import (
	"cmp"
	"math"
	"strings"

	"github.com/miwnode/miwnode/fsm"
)

// planInput is a group as whoever plans for it sees it, read from one View.
type planInput struct {
	group   *fsm.Group
	members *memberIndex
	// problem is what the Assigner is asked. Its Current says whom a workload
	// suits best: who has it or is to get it, or had it and has come back.
	problem Problem
	// owners says who has each workload or is to get it, by the state alone.
	owners   []int
	specs    []*fsm.Spec
	leases   []*fsm.Lease // nil: nobody has it
	underWay int          // moves for the sake of balance
	// waiting are wanted workloads that are no part of the problem.
	waiting  []waitingWorkload
	failures map[string]*fsm.Failure // by workload
	// displaced counts workloads that run elsewhere than where they failed last.
	displaced int
}

// waitingWorkload is a workload that nobody is to be given now.
type waitingWorkload struct {
	workload fsm.Workload
	why      string
}

// delayFunc tells why a free workload is to wait, "" if it is not to.
type delayFunc func(w *fsm.Workload, pi *planInput) (why string)

// newPlanInput reads the group. It costs what the group has workloads, and members.
func newPlanInput(v *fsm.View, g *fsm.Group, wait delayFunc) *planInput {
	pi := &planInput{group: g, failures: make(map[string]*fsm.Failure)}
	n := g.WantedCount()
	p := &pi.problem
	p.Workloads = make([]WorkloadInfo, 0, n)
	pi.owners, pi.specs, pi.leases = make([]int, 0, n), make([]*fsm.Spec, 0, n), make([]*fsm.Lease, 0, n)
	p.Current, p.Pinned, p.Avoid = make([]int, 0, n), make([]int, 0, n), make([]int, 0, n)

	pi.members = pi.readMembers()
	for w := range g.Workloads("") {
		if w.Failure != nil {
			pi.failures[w.Key] = w.Failure
		}
		if why := pi.waitReason(&w, wait); why != "" {
			pi.waiting = append(pi.waiting, waitingWorkload{w, why})
			continue
		}
		pi.add(&w)
	}
	pi.readDeclarations()
	return pi
}

// memberIndex finds the members of a group by their instance and by their node.
type memberIndex struct {
	members    []*fsm.Member
	byInstance map[string]int
	byNode     map[string]int // those that are nodes themselves
}

func (idx *memberIndex) at(instanceID string) int {
	if i, ok := idx.byInstance[instanceID]; ok {
		return i
	}
	return None
}

func (pi *planInput) readMembers() *memberIndex {
	n := pi.group.MemberCount()
	idx := &memberIndex{byInstance: make(map[string]int, n), byNode: make(map[string]int, n)}
	for m, s := range pi.group.Members() {
		i := len(pi.problem.Instances)
		idx.members = append(idx.members, m)
		idx.byInstance[s.InstanceID] = i
		if !s.Client {
			idx.byNode[s.NodeID] = i
		}
		pi.problem.Instances = append(pi.problem.Instances, InstanceInfo{
			ID: s.InstanceID, JoinedRevision: s.Revision, Position: s.Position, Zone: s.Zone, Labels: labelMap(s.Labels),
			Capacity: m.Capacity, Eligible: !s.Draining() && !s.Cordoned(), Draining: s.Draining(),
		})
	}
	return idx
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

// waitReason says why a workload is no part of the problem, "" if it is one.
func (pi *planInput) waitReason(w *fsm.Workload, wait delayFunc) string {
	switch l := w.Lease; {
	case w.Pause != nil:
		return "it is paused"
	case l == nil:
		if wait != nil {
			return wait(w, pi)
		}
	case l.Group != pi.group.Name:
		return "its key is held by somebody outside the group"
	case l.State == fsm.Revoked:
		return "its lease was revoked, and its holder is being given the time to stop"
	case l.State == fsm.Barred:
		return "its key is barred for a while"
	}
	return ""
}

// add makes the workload part of the problem.
func (pi *planInput) add(w *fsm.Workload) {
	members := pi.members
	info := WorkloadInfo{Key: w.Key, Weight: w.Weight, Labels: labelMap(w.Labels)}
	owner, preferred := None, None
	pin := members.pinOf(w.Pin)
	if l := w.Lease; l == nil {
		if w.Last != nil {
			info.MovedRevision = w.Last.Revision
		}
		// A cordoned instance keeps what it has, but the state grants it nothing.
		if back := members.returned(w.Last); back != None && pi.problem.Instances[back].Eligible {
			preferred = back
		}
	} else {
		info.MovedRevision = l.AcquiredRevision
		preferred = members.at(l.Who.InstanceID)
		owner = preferred
		if to := l.Note.To; to != "" {
			owner = members.at(to)
			switch {
			case owner == None:
			case pi.problem.Instances[owner].Draining:
				owner = None
			case l.Note.By != fsm.ByPlanner:
				pin = owner // what an operator moves, goes there
			case owner != preferred && owner != pin && pi.mayStay(preferred, w.Spec):
				pi.underWay++
			}
		} else if l.State == fsm.Transferring {
			owner = None
		}
		if w.Failure != nil && l.State == fsm.Held && w.Failure.InstanceID != l.Who.InstanceID {
			pi.displaced++
		}
		if owner != None {
			preferred = owner
		}
	}
	avoid := None
	if w.Failure != nil {
		avoid = members.at(w.Failure.InstanceID)
	}
	p := &pi.problem
	p.Workloads = append(p.Workloads, info)
	pi.owners, pi.specs, pi.leases = append(pi.owners, owner), append(pi.specs, w.Spec), append(pi.leases, w.Lease)
	p.Current, p.Pinned, p.Avoid = append(p.Current, preferred), append(p.Pinned, pin), append(p.Avoid, avoid)
}

// mayStay tells whether nothing but balance makes a workload leave its owner.
func (pi *planInput) mayStay(owner int, workload *fsm.Spec) bool {
	return owner != None && !pi.problem.Instances[owner].Draining && pi.members.members[owner].Declares(workload)
}

// hasAlternative tells whether an instance other than that one can take the workload.
func (pi *planInput) hasAlternative(instanceID string, workload *fsm.Spec) bool {
	for i, m := range pi.members.members {
		if in := &pi.problem.Instances[i]; in.Eligible && in.ID != instanceID && m.Declares(workload) {
			return true
		}
	}
	return false
}

// pinOf is the member that a pin means: its instance, or the next one of the
// same node.
func (idx *memberIndex) pinOf(pin *fsm.Pin) int {
	if pin == nil {
		return None
	}
	if i := idx.at(pin.InstanceID); i != None {
		return i
	}
	if i, ok := idx.byNode[pin.NodeID]; ok && pin.NodeID != "" {
		return i
	}
	return None
}

// returned is the member that is the former owner come back: of the same node,
// after a death that left the workload without one.
func (idx *memberIndex) returned(last *fsm.LastOwner) int {
	if last == nil || last.Client || !orphaned(last.Reason) {
		return None
	}
	if i, ok := idx.byNode[last.NodeID]; ok {
		return i
	}
	return None
}

// orphaned tells whether a grant that ended so was never given up.
func orphaned(reason fsm.EndReason) bool {
	switch reason {
	case fsm.EndExpired, fsm.EndClosed, fsm.EndCrashed, fsm.EndRestarted:
		return true
	}
	return false
}

// readDeclarations sets problem.Can. Who declared the same, which is most, is
// asked once.
func (pi *planInput) readDeclarations() {
	p := &pi.problem
	byDeclaration := make(map[string][]bool)
	declared := make([][]bool, len(pi.members.members)) // nil: everything
	some := false
	for i, m := range pi.members.members {
		if m.All {
			continue
		}
		declaration := cmp.Or(m.CatalogHash, strings.Join(m.Runtimes, "\n"))
		row, known := byDeclaration[declaration]
		if !known || declaration == "" {
			row = make([]bool, len(p.Workloads))
			whole := true
			for w := range p.Workloads {
				row[w] = m.Declares(pi.specs[w])
				whole = whole && row[w]
			}
			if whole {
				row = nil
			}
			byDeclaration[declaration] = row
		}
		declared[i] = row
		some = some || row != nil
	}
	if some {
		p.Can = func(instance, workload int) bool {
			row := declared[instance]
			return row == nil || row[workload]
		}
	}
}

// withOwners is the problem with the state's word on who has what.
func (pi *planInput) withOwners() Problem {
	p := pi.problem
	p.Current = pi.owners
	return p
}

// noBalance are limits under which nothing moves for the sake of balance.
var noBalance = MoveLimits{UnderWay: math.MaxInt}

// moves asks the Assigner and compares its answer with what is.
func (pi *planInput) moves(a Assigner, limits MoveLimits) (now, later []Move, err error) {
	to, err := Place(a, pi.problem)
	if err != nil {
		return nil, nil, err
	}
	now, later = Moves(pi.withOwners(), to, limits)
	for i := range now {
		m := &now[i]
		switch {
		case m.Cause != CauseOwnerless || m.To == None:
		case pi.leases[m.Workload] != nil:
			m.Because = "its owner was told to stop, and nobody is to follow"
		case m.To == pi.problem.Current[m.Workload]:
			m.Because = pi.problem.Instances[m.To].ID + " had it before it was restarted"
		}
	}
	return now, later, nil
}
