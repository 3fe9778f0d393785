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
	ephemeral, expect := false, 1
	// claims returns the missing members, in uppercase if they outlast ReapAfter.
	claims := func(tracker *DemotionTracker, members string) (ids string) {
		s := stateOf(t, members)
		s.Ephemeral, s.Expect = ephemeral, expect
		tracker.Update(s, state.View())
		if op := tracker.Unrecorded(s); op != nil {
			apply(op)
		}
		for _, m := range s.Members.Where(isMissing) {
			ids += map[bool]string{false: m.ID, true: strings.ToUpper(m.ID)}[m.keep]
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
	added := func(id, reason string) { apply(&fsm.RecordMember{NodeId: id, Change: fsm.MemberAdded, Reason: reason}) }
	evict := func(members string) {
		for last := index; state.View().OldestEvent().Revision <= last; {
			for range 1000 {
				added("z", "joined")
			}
			claims(&leader, members)
		}
	}
	apply(&fsm.InitCluster{ClusterId: "c", Version: 12})
	added("c", ReasonBootstrap)
	want("while the cluster grows", "A C d:down", "", "")
	plan("A b C")
	want("with three voters", "A B:once C:down d:down", "", "")
	want("after a demotion that was not recorded", "A B:once c:down d:down", "c", "c")
	plan("A B:once c:down")
	want("while a learner runs", "A b:once c:down d:once", "C", "C")
	want("after it has stopped", "A b:down c:down d:down", "BCD", "BCD")
	evict("A b:down c:down")
	want("long after a Once", "A b:down c:down", "BC", "BC")
	want("in a StatefulSet", "S-0 s-1 s-2:down s-3:down", "S-2", "S-2")
	added("b", "joined")
	want("after a member has joined again", "A b:down c:down", "BC", "BC")
	plan("A b")
	plan("A B c")
	want("with three voters again", "A B C d:down", "", "")
	ephemeral = true
	plan("A B C d")
	plan("A B C D:down")
	plan("A B:draining C")
	want("after a leave", "A C d:down", "", "")
	evict("A C d:down")
	want("long after a leave", "A C d:down e:down", "", "")
	plan("A b C")
	want("before the next", "A B C:down d:down", "", "")
	plan("A B:draining C:down")
	plan("A B:draining c:down")
	want("after a leave while a voter is down", "A c:down d:down", "c", "c")
	added("a", "started generation 2")
	want("after a recovery", "A e:down", "", "")
	want("while a single replica is deployed", "A f:once", "", "")
	want("after that has failed", "A f:down", "", "")
	want("while a Once withholds two votes", "A f:down g:once h:once", "", "F")
	want("after that has failed", "A g:down h:down", "GH", "GH")
	for _, id := range []string{"e", "f", "g", "h"} {
		apply(&fsm.RecordMember{NodeId: id, Change: fsm.MemberRemoved})
	}
	want("after all are removed", "A", "", "")
	added("i", "joined")
	want("after a later crash", "A i:down", "", "")
	expect = 3
	want("while a Once withholds a vote from one of three replicas", "A j:once", "", "")
	want("after that has failed", "A j:down", "J", "J")
}
