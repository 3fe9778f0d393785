package autorecover

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/node/internal/recovery"
)

// Revisions and tokens jump by at least this much, so that they exceed those of lost writes, which
// nodes and clients may have seen.
const (
	indexGap = 1 << 24
	tokenGap = 1 << 24
)

// NewAttempt returns the attempt of this node, whose whole log results in state.
func (s Survey) NewAttempt(state *fsm.View, log *nodepb.SurvivorLog, now, leaderContact time.Time) *nodepb.RecoveryAttempt {
	g := &nodepb.Generation{Provisional: true, RecoveredBy: s.Self.NodeId, RecoveredAtMs: now.UnixMilli()}
	if leaderContact = cmp.Or(leaderContact, lastWrite(state)); !leaderContact.IsZero() {
		g.LeaderContactMs = leaderContact.UnixMilli()
	}
	a := &nodepb.RecoveryAttempt{Generation: g, Directory: s.Self.Directory, Log: log, WaitMs: s.Wait().Milliseconds()}
	a.Index, a.Term, a.Returning = log.LastIndex+indexGap, log.Term+termGap, s.Returning
	lastToken := max(state.LastToken(), s.SeenFloor())
	for _, n := range s.Survivors() {
		a.Index, a.Term = max(a.Index, n.Log.GetLastIndex()+indexGap), max(a.Term, n.Log.GetTerm()+termGap)
		if g.YieldsTo == "" || recovery.Supersedes(n.Confirmed, g.YieldsTo) {
			g.YieldsTo = n.Confirmed
		}
	}
	a.ClusterId = recovery.NextGeneration(state, lastToken+tokenGap, now)
	return a
}

// lastWrite estimates the last contact with a leader for a node that has restarted. It ignores elections,
// because a returning leader records its own without serving.
func lastWrite(state *fsm.View) time.Time {
	for e := range state.EventsBefore(fsm.EventID{Revision: state.Revision() + 1}) {
		if e.Type != fsm.EventLeaderChanged && e.At != 0 {
			return time.Unix(0, e.At)
		}
	}
	return time.Time{}
}

// SeenFloor returns the highest token floor of any generation that a member or a listed node knows of.
func (s Survey) SeenFloor() (floor uint64) {
	listed := s.nodes(true)
	for _, n := range append(s.nodes(false), s.Self) {
		if n.ClusterId == s.Self.ClusterId || contains(listed, n) {
			floor = max(floor, n.SeenFloor, recovery.Floor(n.ClusterId))
		}
	}
	return floor
}

// termGap allows for elections that survivors begin between the survey and their promise.
const termGap = 100

// CheckLog returns why a survivor with the given log must not promise, or nil.
func CheckLog(a *nodepb.RecoveryAttempt, log *nodepb.SurvivorLog) error {
	// A better log may hold writes that the initiator lacks. That does not apply to a returning leader:
	// it has all committed writes, and the leaders that are elected during its attempt accept none.
	mayLoseWrites := recovery.CompareLogs(log, a.Log) > 0 && !a.Returning
	// The new generation's snapshot must replace the log, so its index and term must both be higher.
	snapshotAhead := a.Index > log.LastIndex && a.Term > log.Term
	if mayLoseWrites || !snapshotAhead {
		return errors.New("its log is ahead of the initiator's")
	}
	return nil
}

// CheckPromises returns nil if every survivor is promised to the attempt with the given cluster ID,
// or to none if that is "".
func (s Survey) CheckPromises(clusterID string) error {
	for _, n := range s.Survivors() {
		switch n.PromisedTo {
		case clusterID:
		case "":
			return fmt.Errorf("node %s has not promised", n.NodeId)
		default:
			return fmt.Errorf("node %s awaits the outcome of an attempt", n.NodeId)
		}
	}
	return nil
}

// CheckCommit returns nil if an attempt that was based on s may commit. again is a survey that began
// after the last promise.
func (s Survey) CheckCommit(a *nodepb.RecoveryAttempt, again Survey) error {
	again.Returning = s.Returning
	err := cmp.Or(again.Obstacle(), again.CheckPromises(a.ClusterId))
	if err == nil && again.Fingerprint() != s.Fingerprint() {
		err = errors.New("the replicas have changed")
	}
	return err
}

// Outcome is what has become of an attempt.
type Outcome int

// The outcomes.
const (
	Undecided Outcome = iota
	Committed
	Abandoned
	InitiatorGone // it may have committed
)

// Outcome interprets a survey that began after this node promised. The initiator promises first,
// and never repeats an attempt.
func (s Survey) Outcome(a *nodepb.RecoveryAttempt) Outcome {
	nodes := s.nodes(false)
	i := slices.IndexFunc(nodes, func(n *nodepb.SurveyReply) bool {
		return n.NodeId == a.Generation.GetRecoveredBy() && n.Directory == a.Directory
	})
	switch {
	case slices.ContainsFunc(nodes, func(n *nodepb.SurveyReply) bool { return n.ClusterId == a.ClusterId }):
		return Committed
	case i >= 0 && nodes[i].PromisedTo != a.ClusterId:
		return Abandoned
	case i < 0 && s.CheckComplete() == nil && !slices.ContainsFunc(s.Responses, func(r Response) bool { return r.Stalled }):
		return InitiatorGone
	}
	return Undecided
}
