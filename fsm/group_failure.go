package fsm

import (
	"cmp"
	"strings"

	"github.com/miwnode/miwnode/internal/base/stateversion"
)

// Failure records that a workload's runs, or a successor's preparation, have failed with no
// healthy run since. It is immutable.
type Failure struct {
	InstanceID string // where the last failure occurred
	Count      int    // consecutive failures
	Error      string // message of the last failure
	Revision   uint64
	At         int64 // Unix nanoseconds

	appVersion uint64 // hash of that instance's label "version"; 0 if it is unknown
}

// OtherVersion reports whether an instance is known to run another version of the application than the one that failed.
func (f *Failure) OtherVersion(instance *Session) bool {
	return f.appVersion != 0 && f.appVersion != textHash(instance.label("version"))
}

// LastOwner is the owner of a workload before the current grant, or before it became free. It
// is immutable.
type LastOwner struct {
	*Identity
	Client   bool // if set, NodeID is only the node that the client connected through
	Revision uint64
	At       int64 // Unix nanoseconds
	Reason   EndReason
}

// Stuck records that the run under a lease was asked to stop and has not returned. It is
// immutable.
type Stuck struct {
	Revision uint64
	At       int64  // Unix nanoseconds
	Detail   string // stack trace of the run
}

// isStall reports whether the detail of a stuck run says that its heartbeats have stopped.
func (s *State) isStall(detail string) bool {
	_, stalled := StallOf(detail)
	return stalled && s.cluster.version >= stateversion.Stall
}

func firstLine(text string) string {
	line, _, _ := strings.Cut(text, "\n")
	return Clip(line, MaxFailureBytes)
}

// clipAtBudget returns the part of a failure or a stack that is stored when there is no room.
func clipAtBudget(text string) string {
	return Clip(firstLine(text), maxTextBytesAtBudget)
}

// recordRunFailure records that the run under a lease that is ending has failed.
func (s *State) recordRunFailure(l *Lease, message string) {
	s.emit(Event{Type: EventWorkloadFailed, Key: l.Key, Token: l.Token, Who: l.Who, Note: noteOf("", message, "")})
	if l.Group != "" {
		g, _ := s.groups.Get(l.Group)
		s.recordFailure(g, workloadOf(l), l.Who.InstanceID, message)
	}
}

// tracksWorkload reports whether the failure and last owner of a workload are stored. They are
// stored for unwanted workloads too, up to a limit, because the member that declared them may
// return. For a worker they are stored as long as its record exists.
func (s *State) tracksWorkload(g *group, workload string) bool {
	if g.derived != nil {
		_, known := s.workers.Get(workload)
		return known
	}
	if g.clientsOnly() { // no member can bring back an unwanted workload
		_, wanted := g.find(workload)
		return wanted
	}
	if g.states.Len() < 2*MaxWorkloads {
		return true
	}
	_, wanted := g.find(workload)
	return wanted || g.state(workload) != noState
}

// hasStateRoom reports whether g may store last owners and the whole text of failures.
func (s *State) hasStateRoom(g *group) bool { return s.hasGrantRoom(shareOf(g.clientsOnly())) }

// recordFailure stores a failure even if there is no room, because the backoff depends on it. A
// clipped failure costs less than its workload, so the budget bounds those too.
func (s *State) recordFailure(g *group, workload, instanceID, message string) {
	if !s.tracksWorkload(g, workload) {
		return
	}
	if !s.hasStateRoom(g) {
		message = clipAtBudget(message)
	}
	next := g.stateOf(workload)
	count := 1
	if next.failure != nil {
		count += next.failure.Count
	}
	next.failure = &Failure{InstanceID: instanceID, Count: count, Error: message, Revision: s.cluster.revision, At: s.stamp}
	if sess := cmp.Or(s.instance(instanceID), s.ending); sess != nil && s.cluster.version >= stateversion.FailureVersion {
		next.failure.appVersion = textHash(sess.label("version"))
	}
	s.setState(g, next)
}

// recordLastOwner stores the owner of an ended lease, so that a planner can give the workload
// back.
func (s *State) recordLastOwner(g *group, workload string, l *Lease, reason EndReason) {
	if !s.tracksWorkload(g, workload) || !s.hasStateRoom(g) {
		return
	}
	sess, live := s.sessions.Get(l.SessionID)
	if !live {
		sess = s.ending
	}
	next := g.stateOf(workload)
	next.last = &LastOwner{Identity: l.Who, Client: sess.Client, Revision: s.cluster.revision, At: s.stamp, Reason: reason}
	s.setState(g, next)
}

// reportedGrant looks up the session that reports on a workload's grant, the group and the lease.
func (s *State) reportedGrant(sessionID, name, workload string, token uint64) (sess *Session, g *group, l *Lease, err error) {
	if sess, err = s.liveSession(sessionID); err != nil {
		return nil, nil, nil, err
	}
	if g, err = s.group(name); err != nil {
		return nil, nil, nil, err
	}
	l, err = s.leaseByToken(WorkloadKey(g.Name, workload), token)
	return sess, g, l, err
}

func (s *State) forgetFailure(op *ForgetFailure) error {
	sess, g, l, err := s.reportedGrant(op.SessionId, op.Group, op.Workload, op.Token)
	if err != nil {
		return err
	}
	if l.SessionID != sess.ID {
		return Errorf(CodeStaleToken, "the lease with token %d is not held by this session", op.Token)
	}
	if next := g.stateOf(op.Workload); next.failure != nil {
		next.failure = nil
		s.setState(g, next)
		s.touchGroup(g)
	}
	return nil
}

func (s *State) recordStuck(op *RecordStuck) error {
	sess, err := s.liveSession(op.SessionId)
	if err != nil {
		return err
	}
	l, err := s.leaseByToken(op.Key, op.Token)
	if err != nil {
		return err
	}
	if l.SessionID != sess.ID {
		return Errorf(CodeStaleToken, "the lease with token %d is not held by this session", op.Token)
	}
	if l.Stuck != nil && (s.isStall(l.Stuck.Detail) || !s.isStall(op.Detail)) {
		return nil
	}
	next := *l
	next.Stuck = &Stuck{Revision: s.cluster.revision, At: s.stamp, Detail: op.Detail}
	next.share = max(l.share, s.author) // a client pays for its stack in any group
	if s.checkBudget(l.cost(), next.cost(), sess) != nil {
		next.share = l.share
		next.Stuck.Detail = clipAtBudget(op.Detail) // the report matters more than its stack
	}
	s.putLease(&next)
	s.emit(Event{Type: EventWorkloadStuck, Key: l.Key, Token: l.Token, Who: l.Who})
	s.touchLease(l)
	if l.Group != "" {
		g, _ := s.groups.Get(l.Group)
		s.touchGroup(g)
	}
	return nil
}
