package voters

import (
	"strings"

	"github.com/miwnode/miwnode/fsm"
)

const (
	// FounderReason is the reason recorded for the members that vote from the start.
	FounderReason = "founded the cluster"
	// reasonUnreachable is the reason of a demotion without a successor.
	reasonUnreachable = "unreachable"
	// onceSuffix ends the reason of a demotion that leaves fewer than three voters because of a Once.
	onceSuffix = " while a Once is pending"
)

// voteClaim says why a learner might be one of three voters if they had not been reduced.
type voteClaim int

const (
	noClaim      voteClaim = iota
	voteWithheld           // it may have voted or run since the reduction began
	voteTaken              // it was demoted for a Once
)

// isMissing reports whether m is a stopped learner that may return as the third voter.
func isMissing(m Member) bool { return m.claim != noClaim && !m.Voter && !m.stays() && m.mayReturn() }

// DemotionTracker finds the members that lack a vote because a Once, or the leave of another member,
// has reduced the voters to fewer than three. It reads the replicated events, because the leader's
// own observations do not survive an election. The zero value is ready to use.
type DemotionTracker struct {
	cursor  fsm.EventID
	reduced bool
	voting  map[string]bool      // the voters according to the events
	claims  map[string]voteClaim // a member without an entry has voteWithheld
}

// mayBeReduced reports whether there are fewer than three voters, although the settings ask for three.
func (s Cluster) mayBeReduced() bool {
	return s.Shrink && s.voters() < 3 && s.Floor >= 3
}

// Update sets the claims of the members. If a demotion has been evicted from the events, or its
// leader did not record it, Update assumes that a Once caused it. That cannot cost the quorum.
func (t *DemotionTracker) Update(s Cluster, view *fsm.View) {
	events, complete := view.Events(t.cursor)
	if t.claims == nil { // later demotions are this leader's, and it calls after each one
		t.reduced, t.voting, t.claims = !complete, map[string]bool{}, map[string]voteClaim{}
	}
	for e := range events {
		switch t.cursor = e.ID; {
		case e.Type == fsm.EventMemberDemoted:
			t.demote(e.Who.NodeID, e.Note.Reason)
		case e.Type == fsm.EventMemberPromoted, e.Type == fsm.EventMemberAdded && e.Note.Reason == FounderReason:
			if t.voting[e.Who.NodeID] = true; len(t.voting) >= 3 {
				t.reduced = false
				clear(t.claims)
			}
		case e.Type == fsm.EventMemberAdded, e.Type == fsm.EventMemberRemoved:
			delete(t.voting, e.Who.NodeID)
			delete(t.claims, e.Who.NodeID)
		}
	}
	for _, m := range s.Members {
		if !m.Voter && t.voting[m.ID] {
			t.demote(m.ID, onceSuffix)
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
}

func (t *DemotionTracker) demote(id, reason string) {
	delete(t.voting, id)
	switch {
	case strings.HasSuffix(reason, onceSuffix):
		t.reduced, t.claims[id] = true, voteTaken
	case reason == reasonUnreachable && len(t.voting) < 3: // so that another member can leave
		t.reduced, t.claims[id] = true, voteWithheld
	}
}
