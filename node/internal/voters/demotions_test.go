package voters

import (
	"strings"
	"testing"

	"github.com/miwnode/miwnode/fsm"
)

func TestDemotionTracker(t *testing.T) {
	state, index := fsm.NewState(), uint64(0)
	apply := func(op fsm.Op) {
		index++
		batch := &fsm.Batch{Proposals: []*fsm.Proposal{{Commands: []*fsm.Command{fsm.NewCommand(op)}}}}
		if err := fsm.ResultErr(state.Apply(index, 1, batch).Proposals[0].Results[0]); err != nil {
			t.Fatalf("%T: %v", op, err)
		}
	}
	plan := func(members string) {
		c, _ := stateOf(t, members).Plan()
		apply(c.Op())
	}
	evict := func() {
		for last := index; state.View().OldestEvent().Revision <= last+10; {
			plan("A z")
		}
	}
	// claims returns the missing members, in uppercase if their votes were taken.
	claims := func(tracker *DemotionTracker, members string) (ids string) {
		s := stateOf(t, members)
		tracker.Update(s, state.View())
		for _, m := range s.Members.Where(isMissing) {
			ids += map[voteClaim]string{voteWithheld: m.ID, voteTaken: strings.ToUpper(m.ID)}[m.claim]
		}
		return ids
	}
	var leader DemotionTracker
	want := func(when, members, sameLeader, newLeader string) {
		t.Helper()
		if a, b := claims(&leader, members), claims(new(DemotionTracker), members); a != sameLeader || b != newLeader {
			t.Errorf("%s: got %q and, on a new leader, %q; want %q and %q", when, a, b, sameLeader, newLeader)
		}
	}
	apply(&fsm.InitCluster{ClusterId: "c", Version: 12})
	apply(&fsm.RecordMember{NodeId: "c", Change: fsm.MemberAdded, Reason: FounderReason})
	want("while the cluster grows", "A C d:down", "", "")
	plan("A b C")
	want("with three voters", "A B:once C:down d:down", "", "")
	want("after a demotion that was not recorded", "A B:once c:down d:down", "C", "Cd")
	plan("A B:once c:down")
	want("while a learner runs", "A b:once c:down d:once", "C", "C")
	want("after it has stopped", "A b:down c:down d:down", "BCd", "BCd")
	apply(&fsm.RecordMember{NodeId: "b", Change: fsm.MemberAdded})
	want("after a member has joined again", "A b:down c:down", "bC", "bC")
	evict()
	want("long after a Once", "A b c:down", "C", "c")
	plan("A b")
	plan("A B c")
	want("with three voters again", "A B C d:down", "", "")
	plan("A B C:draining")
	want("after a leave", "A B d:down", "", "")
	evict()
	want("long after a leave", "A B d:down", "", "d")
	plan("A B:draining C:down")
	plan("A B:draining c:down")
	want("after a leave while a voter is down", "A c:down d:down", "c", "cd")
}
