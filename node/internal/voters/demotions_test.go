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
	update := func(tracker *DemotionTracker, members string) Cluster {
		s := stateOf(t, members)
		tracker.Update(&s, state.View())
		return s
	}
	var leader DemotionTracker
	want := func(when, members string, sameLeader, newLeader bool) {
		t.Helper()
		if a, b := update(&leader, members).ReducedForOnce, update(new(DemotionTracker), members).ReducedForOnce; a != sameLeader || b != newLeader {
			t.Errorf("%s: got %t and, on a new leader, %t; want %t and %t", when, a, b, sameLeader, newLeader)
		}
	}
	apply(&fsm.InitCluster{ClusterId: "c", Version: 12})
	plan("A b")
	want("while the cluster grows", "A B", false, false)
	plan("A B:once C:down")
	want("after a Once", "A B", true, true)
	want("while the third voter is down", "A B C:down", true, true)
	plan("A B:once D:down")
	for members, steps := range map[string]string{
		"A B c:down d:down": "+d", "A B c:down d:gone": "+d", "A B c:gone e:down": "+c",
		"A B c:down d:silent": "", "A B c:down d:slow": "",
	} {
		if a, b := planAll(update(&leader, members)), planAll(update(new(DemotionTracker), members)); a != steps || b != steps {
			t.Errorf("%s: got %q and, on a new leader, %q; want %q", members, a, b, steps)
		}
	}
	evict()
	want("long after a Once", "A B", true, true)
	want("long after a Once, while the third voter is down", "A B C:down", true, false)
	want("with three voters again", "A B C", false, false)
	plan("A B:once C:draining")
	want("after a leave", "A B", false, false)
	evict()
	want("long after a leave", "A B", false, true)
}
