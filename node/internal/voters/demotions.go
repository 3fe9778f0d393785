package voters

import (
	"strings"

	"github.com/miwnode/miwnode/fsm"
)

// onceSuffix ends the reason of a demotion that leaves fewer than three voters because of a Once.
const onceSuffix = " while a Once is pending"

// DemotionTracker derives Cluster.ReducedForOnce from the replicated events, so that it survives a
// change of leader. The zero value is ready to use.
type DemotionTracker struct {
	cursor  fsm.EventID
	forOnce bool
}

// ReducedForOnce reports whether s has fewer than three voters, and the latest demotion was due to
// a Once. It assumes so if it has missed that event, because a third voter cannot cost the quorum.
func (t *DemotionTracker) ReducedForOnce(s Cluster, view *fsm.View) bool {
	events, complete := view.Events(t.cursor)
	// Only this leader can have demoted a member since the first call, and it calls after each change.
	t.forOnce = t.forOnce || !complete && t.cursor == fsm.EventID{}
	for e := range events {
		if t.cursor = e.ID; e.Type == fsm.EventMemberDemoted {
			t.forOnce = strings.HasSuffix(e.Note.Reason, onceSuffix)
		}
	}
	t.forOnce = t.forOnce && s.voters() < 3
	return t.forOnce
}
