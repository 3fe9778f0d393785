package voters

import (
	"slices"
	"strings"

	"github.com/miwnode/miwnode/fsm"
)

// The reasons in member events that DemotionTracker reads.
const (
	ReasonFounder     = "founded the cluster"
	recoveredPrefix   = "started generation "      // of the only voter after a recovery
	reasonUnreachable = "unreachable"              // a demotion without a successor
	onceSuffix        = " while a Once is pending" // a demotion that leaves fewer than three voters
)

// repeatAfter is the number of events after which the demotions for a Once are recorded again.
const repeatAfter = fsm.EventRingSize / 16

// voteClaim says why a learner might be one of three voters if they had not been reduced.
type voteClaim int

const (
	noClaim      voteClaim = iota
	voteWithheld           // it may have voted or run since the reduction began
	voteTaken              // it was demoted for a Once
)

// isMissing reports whether m is a stopped learner that may return as the third voter.
func isMissing(m Member) bool { return m.claim != noClaim && !m.Voter && !m.stays() && m.mayReturn() }

// mayBeReduced reports whether there are fewer than three voters, although the settings ask for three.
func (s Cluster) mayBeReduced() bool { return s.Shrink && s.voters() < 3 && s.Floor >= 3 }

// DemotionTracker finds the members that lack a vote because a Once, or the stop of an ephemeral
// member, has reduced the voters to fewer than three. It reads the replicated events, because the
// leader's own observations do not survive an election. The zero value is ready to use.
type DemotionTracker struct {
	cursor  fsm.EventID
	age     int // events since the last demotion for a Once
	reduced bool
	voting  map[string]bool      // the voters at the cursor
	claims  map[string]voteClaim // a member without an entry has voteWithheld
}

// Update sets the claims of the members. Call it after Cluster.MarkPreferred.
func (t *DemotionTracker) Update(s Cluster, view *fsm.View) {
	unread, _ := view.Events(t.cursor)
	events := slices.Collect(unread)
	if t.claims == nil {
		t.voting, t.claims = votersBefore(s, events), map[string]voteClaim{}
	}
	for _, e := range events {
		t.read(e, s.Ephemeral)
	}
	for _, m := range s.Members {
		if !m.Voter && t.voting[m.ID] { // a leader has failed before it recorded the demotion
			t.reduced, t.claims[m.ID] = true, voteWithheld
			delete(t.voting, m.ID)
		}
	}
	t.reduced = t.reduced && s.mayBeReduced()
	for i, m := range s.Members {
		claim, known := t.claims[m.ID]
		switch {
		case !t.reduced && !m.stays():
			claim = noClaim
		case !t.reduced, !known, m.stays() && claim == noClaim:
			claim = voteWithheld
		}
		if t.claims[m.ID] = claim; t.reduced {
			s.Members[i].claim = claim
		}
	}
	// A StatefulSet restarts its first three members first, and may wait for each to be ready.
	if s.Any(func(m Member) bool { return isMissing(m) && isFirstThree(m) }) {
		for i, m := range s.Members {
			if !isFirstThree(m) {
				s.Members[i].claim = noClaim
			}
		}
	}
}

// votersBefore returns the IDs of the members that were voters before the events.
func votersBefore(s Cluster, events []*fsm.Event) map[string]bool {
	voting := map[string]bool{}
	for _, m := range s.Members.Where(isVoter) {
		voting[m.ID] = true
	}
	for _, e := range slices.Backward(events) {
		if e.Type == fsm.EventMemberDemoted {
			voting[e.Who.NodeID] = true
		}
		if e.Type == fsm.EventMemberPromoted || e.Type == fsm.EventMemberAdded {
			delete(voting, e.Who.NodeID)
		}
	}
	return voting
}

func (t *DemotionTracker) read(e *fsm.Event, ephemeral bool) {
	t.cursor, t.age = e.ID, t.age+1
	switch id, reason, added := e.Who.NodeID, e.Note.Reason, e.Type == fsm.EventMemberAdded; {
	case e.Type == fsm.EventMemberDemoted:
		delete(t.voting, id)
		if strings.HasSuffix(reason, onceSuffix) {
			t.reduced, t.claims[id], t.age = true, voteTaken, 0
		} else if ephemeral && reason == reasonUnreachable && len(t.voting) < 3 {
			// It was demoted so that another voter could leave.
			t.reduced, t.claims[id] = true, voteWithheld
		}
	case e.Type == fsm.EventMemberPromoted, added && reason == ReasonFounder:
		if t.voting[id] = true; len(t.voting) >= 3 {
			t.reduced = false
			clear(t.claims)
		}
	case added && strings.HasPrefix(reason, recoveredPrefix):
		t.reduced, t.voting = false, map[string]bool{id: true}
	case added, e.Type == fsm.EventMemberRemoved:
		delete(t.voting, id)
		delete(t.claims, id)
	}
}

// Repeat returns the demotions to record again, before the event ring evicts them.
func (t *DemotionTracker) Repeat(s Cluster) (ops []fsm.Op) {
	for _, m := range s.Members {
		if t.age >= repeatAfter && !m.Voter && t.claims[m.ID] == voteTaken {
			ops = append(ops, Change{ID: m.ID, Kind: fsm.MemberDemoted, Reason: "repeated: no vote" + onceSuffix}.Op())
		}
	}
	return ops
}
