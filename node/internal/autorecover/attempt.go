package autorecover

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node/internal/recovery"
	"github.com/miwnode/miwnode/node/nodepb"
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
	if !leaderContact.IsZero() {
		g.LeaderContactMs = leaderContact.UnixMilli()
	}
	a := &nodepb.RecoveryAttempt{Generation: g, Directory: s.Self.Directory, Log: log, WaitMs: s.Wait().Milliseconds()}
	lastToken := state.LastToken()
	for _, n := range s.Survivors() {
		a.Index, a.Term = max(a.Index, n.Log.GetLastIndex()+indexGap), max(a.Term, n.Log.GetTerm()+termGap)
		lastToken = max(lastToken, recovery.Floor(n.ClusterId))
		if g.YieldsTo == "" || recovery.Supersedes(n.Confirmed, g.YieldsTo) {
			g.YieldsTo = n.Confirmed
		}
	}
	a.ClusterId = recovery.NextGeneration(state, lastToken+tokenGap, now)
	return a
}

// termGap allows for elections that survivors begin between the survey and their promise.
const termGap = 100

// CheckLog returns why a survivor with the given log must not promise, or nil.
func CheckLog(a *nodepb.RecoveryAttempt, log *nodepb.SurvivorLog) error {
	if recovery.CompareLogs(log, a.Log) > 0 || log.LastIndex >= a.Index || log.Term >= a.Term {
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
