package voters

import (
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
			plan("A b")
		}
	}
	var leader DemotionTracker
	want := func(when, members string, sameLeader, newLeader bool) {
		t.Helper()
		s := stateOf(t, members)
		if a, b := leader.ReducedForOnce(s, state.View()), new(DemotionTracker).ReducedForOnce(s, state.View()); a != sameLeader || b != newLeader {
			t.Errorf("%s: got %t and, on a new leader, %t; want %t and %t", when, a, b, sameLeader, newLeader)
		}
	}
	apply(&fsm.InitCluster{ClusterId: "c", Version: 12})
	plan("A b")
	want("while the cluster grows", "A B", false, false)
	plan("A B:once C:down")
	want("after a Once", "A B", true, true)
	evict()
	want("long after a Once", "A B", true, true)
	want("with three voters again", "A B C", false, false)
	plan("A B:once C:draining")
	want("after a leave", "A B", false, false)
	evict()
	want("long after a leave", "A B", false, true)
}
