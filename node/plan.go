package node

import (
	"cmp"
	"slices"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/fsm/fsmpb"
)

// shrinkVersion is the state version from which members are demoted and removed
// automatically.
const shrinkVersion = 5

// memberState is what the leader knows of one server of the configuration.
type memberState struct {
	id    string
	zone  string
	voter bool

	reachable      bool // it responds to raft and can write
	caughtUp       bool
	unreachableFor time.Duration
	laggingFor     time.Duration // how long it has not been healthy
	absentFor      time.Duration // from both raft and gossip, across leaders

	departure
}

// departure is what a member has told the leader about its shutdown.
type departure struct {
	leaving bool
	remove  bool // from the cluster, ignoring the floor
	drained bool // it needs the cluster no longer
}

func (m memberState) healthy() bool { return m.reachable && m.caughtUp }

// memberChange is one step towards the wanted configuration.
type memberChange struct {
	id     string
	change fsmpb.MemberChange
	reason string
	// transfer hands leadership to id and leaves the configuration as it is.
	transfer bool
	// candidate is the member that this change, or the promotion after it, gives
	// leadership or a vote. It is first asked whether it is shutting down.
	candidate string
}

// changeWords name the changes in the log.
var changeWords = map[fsmpb.MemberChange]string{
	fsm.MemberAdded: "added", fsm.MemberPromoted: "promoted", fsm.MemberDemoted: "demoted", fsm.MemberRemoved: "removed",
}

func (c memberChange) op() fsm.Op {
	return &fsm.RecordMember{NodeId: c.id, Change: c.change, Reason: c.reason}
}

// clusterState is the input of the voter rules, which docs/membership.md describes.
type clusterState struct {
	leader  string
	members []memberState // in the order in which they joined

	target, floor int  // numbers of voters
	shrink        bool // every member knows demotion and removal
	// failAfter is how long a voter may be unreachable before it loses its vote,
	// and failTogetherAfter the same while several are.
	failAfter, failTogetherAfter time.Duration
	reapAfter                    time.Duration
}

func (s clusterState) where(ok func(memberState) bool) []memberState {
	return slices.DeleteFunc(slices.Clone(s.members), func(m memberState) bool { return !ok(m) })
}

func (s clusterState) count(ok func(memberState) bool) (n int) {
	for _, m := range s.members {
		if ok(m) {
			n++
		}
	}
	return n
}

func (s clusterState) any(ok func(memberState) bool) bool { return slices.ContainsFunc(s.members, ok) }

func (s clusterState) voters() int { return s.count(func(m memberState) bool { return m.voter }) }

func (s clusterState) member(id string) (memberState, bool) {
	i := slices.IndexFunc(s.members, func(m memberState) bool { return m.id == id })
	if i < 0 {
		return memberState{}, false
	}
	return s.members[i], true
}

// failed reports whether m is a voter that is not expected back soon.
func (s clusterState) failed(m memberState) bool {
	return m.voter && !m.reachable && (m.leaving || m.unreachableFor >= s.failAfter)
}

// undecided reports whether m is a voter that may turn out to have failed.
func (s clusterState) undecided(m memberState) bool {
	return s.shrink && m.voter && !s.failed(m) && (!m.reachable || !m.caughtUp && m.laggingFor < s.failAfter)
}

// mayReturn reports whether m is a non-voter that has only just become unreachable.
func (s clusterState) mayReturn(m memberState) bool {
	return !m.voter && !m.reachable && !m.leaving && max(m.unreachableFor, m.absentFor) < s.failTogetherAfter
}

// staying reports whether m is a voter that needs no replacement.
func (s clusterState) staying(m memberState) bool {
	return m.voter && !(s.shrink && (m.leaving || s.failed(m)))
}

// quorate reports whether a majority of the voters is healthy once id has gained
// or lost its vote.
func (s clusterState) quorate(id string, voter bool) bool {
	votes := func(m memberState) bool { return m.id != id && m.voter || m.id == id && voter }
	return s.count(func(m memberState) bool { return votes(m) && m.healthy() }) > s.count(votes)/2
}

// mayDemote reports whether the floor lets the leaving voter m lose its vote.
func (s clusterState) mayDemote(m memberState) bool {
	return s.shrink && m.voter && m.leaving && (m.remove || s.voters() > s.floor)
}

func (s clusterState) stayingByZone() map[string]int {
	zones := make(map[string]int)
	for _, m := range s.where(s.staying) {
		zones[m.zone]++
	}
	return zones
}

// candidate returns the learner to promote next, from the zone with the fewest
// voters, or "" if none is fit or needed.
func (s clusterState) candidate() string {
	fit := s.where(func(m memberState) bool { return !m.voter && m.healthy() && !m.leaving })
	if len(fit) == 0 || s.count(s.staying) >= s.target {
		return ""
	}
	zones := s.stayingByZone()
	return slices.MinFunc(fit, func(a, b memberState) int {
		return cmp.Or(zones[a.zone]-zones[b.zone], cmp.Compare(a.id, b.id))
	}).id
}

// plan returns the next change, if there is one that leaves a healthy majority.
func (s clusterState) plan() (memberChange, bool) {
	for _, rule := range []func() (memberChange, bool){s.planTransfer, s.planFailed, s.planPromotion, s.planDemotion, s.planRemoval} {
		if c, ok := rule(); ok {
			return c, true
		}
	}
	return memberChange{}, false
}

// planTransfer moves leadership off a leaving node, which never demotes itself.
// It picks the newest voter, which a rolling deploy stops last.
func (s clusterState) planTransfer() (memberChange, bool) {
	if self, _ := s.member(s.leader); self.voter && !self.leaving {
		return memberChange{}, false
	}
	for _, m := range slices.Backward(s.members) {
		if m.voter && m.healthy() && !m.leaving {
			return memberChange{id: m.id, transfer: true, candidate: m.id}, true
		}
	}
	return memberChange{}, false
}

// planFailed demotes a failed voter. In a swap it comes before the promotion: if
// the successor fails between the two, the quorum does not depend on it yet.
func (s clusterState) planFailed() (memberChange, bool) {
	candidate, voters := s.candidate(), s.voters()
	alone := s.count(func(m memberState) bool { return m.voter && !m.reachable }) == 1
	// A failed voter may block the demotion of a leaving one, so it goes first.
	leaver := s.any(func(m memberState) bool { return m.reachable && s.mayDemote(m) })
	belowFloor := s.any(func(m memberState) bool { return m.reachable && m.voter && m.remove })
	for _, m := range s.members {
		if !s.shrink || !s.failed(m) || !s.quorate(m.id, false) {
			continue
		}
		c := memberChange{id: m.id, change: fsm.MemberDemoted, reason: "unreachable"}
		switch {
		case candidate != "" && voters >= s.floor:
			c.reason, c.candidate = "unreachable, replaced by "+candidate, candidate
			return c, true
		case m.remove, belowFloor, voters > s.floor && (alone || leaver || m.leaving || m.unreachableFor >= s.failTogetherAfter):
			return c, true
		}
	}
	return memberChange{}, false
}

// planPromotion adds a voter, unless a swap may be due instead.
func (s clusterState) planPromotion() (memberChange, bool) {
	id := s.candidate()
	if id == "" || s.any(s.undecided) || !s.quorate(id, true) {
		return memberChange{}, false
	}
	return memberChange{id: id, change: fsm.MemberPromoted, reason: "caught up", candidate: id}, true
}

// planDemotion demotes a leaving voter, or one above the target.
func (s clusterState) planDemotion() (memberChange, bool) {
	others := s.where(func(m memberState) bool { return s.shrink && m.voter && m.id != s.leader && s.quorate(m.id, false) })
	if i := slices.IndexFunc(others, s.mayDemote); i >= 0 {
		return memberChange{id: others[i].id, change: fsm.MemberDemoted, reason: "leaving"}, true
	}
	if len(others) == 0 || s.count(s.staying) <= s.target || s.any(s.undecided) {
		return memberChange{}, false
	}
	zones := s.stayingByZone()
	m := slices.MaxFunc(others, func(a, b memberState) int { return zones[a.zone] - zones[b.zone] })
	return memberChange{id: m.id, change: fsm.MemberDemoted, reason: "too many voters"}, true
}

// planRemoval removes a non-voter that has left or is long gone.
func (s clusterState) planRemoval() (memberChange, bool) {
	if !s.shrink || !s.quorate("", false) {
		return memberChange{}, false
	}
	for _, m := range s.members {
		switch {
		case m.voter || m.id == s.leader:
		case m.remove && m.drained:
			return memberChange{id: m.id, change: fsm.MemberRemoved, reason: "left"}, true
		case m.absentFor >= s.reapAfter && m.unreachableFor >= s.failAfter:
			return memberChange{id: m.id, change: fsm.MemberRemoved, reason: "unreachable for too long"}, true
		}
	}
	return memberChange{}, false
}

// What a joining or leaving member waits for.
const (
	waitChange    = "a membership change"
	waitVoters    = "the voters to respond"
	waitCatchUp   = "a successor to catch up"
	waitPromotion = "its promotion to voter"
	waitLeavers   = "other members to leave"
)

// joinWait returns what the new member id waits for before it is ready, or "".
func (s clusterState) joinWait(id string) string {
	m, known := s.member(id)
	_, pending := s.plan()
	switch {
	case pending || !known:
		return waitChange
	case s.any(s.undecided), s.voters() < min(3, s.floor) && s.any(s.mayReturn):
		return waitVoters
	case !m.voter && !m.leaving && s.count(s.staying) < s.target:
		return waitPromotion
	}
	return ""
}

// exitWait returns what the leaving member id waits for before it exits, or "".
func (s clusterState) exitWait(id string) string {
	m, known := s.member(id)
	_, pending := s.plan()
	leads := id == s.leader
	switch {
	case !known:
	case pending:
		return waitChange
	case !m.voter:
		if s.shrink && m.remove && m.drained {
			return waitVoters
		}
	case s.shrink && s.count(s.staying) < s.target && s.any(func(o memberState) bool { return !o.voter && o.reachable && !o.leaving }),
		leads && s.any(func(o memberState) bool { return o.voter && o.reachable && !o.leaving }):
		return waitCatchUp
	case s.mayDemote(m) && (!leads || s.any(s.undecided)):
		return waitVoters
	case leads && m.drained && s.any(func(o memberState) bool { return o.id != id && o.reachable && o.leaving }):
		return waitLeavers
	}
	return ""
}

// costsQuorum reports whether the cluster stops when id does, although it has
// other voters.
func (s clusterState) costsQuorum(id string) bool {
	voters := s.voters()
	return voters > 1 && s.count(func(m memberState) bool { return m.voter && m.reachable && m.id != id }) <= voters/2
}

// checkLeave returns why the running member id cannot be removed, or nil.
func (s clusterState) checkLeave(id string) error {
	successor := s.any(func(m memberState) bool { return m.id != id && m.reachable && !m.leaving })
	switch m, _ := s.member(id); {
	case !s.shrink:
		return fsm.Errorf(fsm.CodeWrongState, "some members run a version without this command: upgrade them, or remove those that are gone")
	case m.voter && !successor:
		return fsm.Errorf(fsm.CodeWrongState, "node %s is the only member that is running: start another one first, or just stop it", id)
	case m.voter && s.voters() > 1 && !s.quorate(id, false):
		return errCostsQuorum(id)
	}
	return nil
}

// checkRemoval returns why an operator cannot remove id as gone, or nil.
func (s clusterState) checkRemoval(id string) error {
	switch m, known := s.member(id); {
	case !known:
		return fsm.Errorf(fsm.CodeNotFound, "no member %q: miwnode members lists them", id)
	case m.reachable:
		return fsm.Errorf(fsm.CodeWrongState, "node %s still responds: stop it first, or run miwnode leave on it", id)
	case !s.quorate(id, false):
		return errCostsQuorum(id)
	}
	return nil
}

func errCostsQuorum(id string) error {
	return fsm.Errorf(fsm.CodeWrongState, "without node %s no majority of the voters would respond: start or remove the unreachable voters first", id)
}
