package voters

import (
	"strings"

	"github.com/miwnode/miwnode/fsm"
)

// onceSuffix ends the reason of a demotion that leaves fewer than three voters because of a Once.
const onceSuffix = " while a Once is pending"

// DemotionTracker finds the votes that a Once has taken. It reads the replicated events, because
// the leader's own observations do not survive an election. The zero value is ready to use.
type DemotionTracker struct {
	cursor  fsm.EventID
	forOnce bool     // the latest demotion was due to a Once
	demoted []string // member IDs, in the order of their demotions
}

// Update sets s.ReducedForOnce and the order in which members get their votes back. If it has missed
// the latest demotion, it assumes that a Once caused it, because a third voter cannot cost the quorum.
func (t *DemotionTracker) Update(s *Cluster, view *fsm.View) {
	events, complete := view.Events(t.cursor)
	// Only this leader can have demoted a member since the first call, and it calls after each change.
	t.forOnce = t.forOnce || !complete && t.cursor == fsm.EventID{} && s.voters() < 3
	for e := range events {
		if t.cursor = e.ID; e.Type == fsm.EventMemberDemoted {
			t.forOnce, t.demoted = strings.HasSuffix(e.Note.Reason, onceSuffix), append(t.demoted, e.Who.NodeID)
		}
	}
	if t.forOnce = t.forOnce && s.runningVoters() < 3; !t.forOnce {
		t.demoted = nil
	}
	s.ReducedForOnce = t.forOnce
	for order, id := range t.demoted {
		if i := s.Members.index(id); i >= 0 {
			s.Members[i].demotionOrder = order + 1
		}
	}
}
