package rivals

import (
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

func TestEstimateServed(t *testing.T) {
	state, index, now := fsm.NewState(), uint64(0), time.Unix(1_700_000_000, 0)
	apply := func(after time.Duration, op fsm.Op) *fsm.Result {
		index, now = index+1, now.Add(after)
		batch := &fsm.Batch{Stamp: now.UnixNano(), Proposals: []*fsm.Proposal{{Commands: []*fsm.Command{fsm.NewCommand(op)}}}}
		result := state.Apply(index, 1, batch).Proposals[0].Results[0]
		if err := fsm.ResultErr(result); err != nil {
			t.Fatalf("%T: %v", op, err)
		}
		return result
	}
	serve := func(d time.Duration) {
		for range d / time.Minute {
			token := apply(0, &fsm.Acquire{Key: "k", SessionId: "s"}).Token
			apply(time.Minute, &fsm.Release{Key: "k", SessionId: "s", Token: token})
		}
	}
	want := func(when string, d time.Duration) {
		t.Helper()
		if got := EstimateServed(state.View()); (got - d).Abs() > d/50 {
			t.Errorf("%s: got %v, want about %v", when, got, d)
		}
	}
	apply(0, &fsm.InitCluster{ClusterId: "c", Version: 12})
	apply(time.Minute, &fsm.OpenSession{SessionId: "s", TtlMs: 10_000})
	want("before the first grant", 0)

	const day = 24 * time.Hour
	serve(day)
	apply(365*day, &fsm.RecordLeader{NodeId: "n", Term: 1})
	want("after a year of downtime", day)

	serve(59 * day)
	if _, complete := state.View().Events(fsm.EventID{Revision: 1}); complete {
		t.Fatal("no event was evicted")
	}
	want("after events were evicted", 60*day)
}

// An empty cluster must not displace one whose only state is a pause.
func TestHasState_PausedSingleton(t *testing.T) {
	state := fsm.NewState()
	for i, op := range []fsm.Op{&fsm.InitCluster{ClusterId: "c", Version: 14}, &fsm.PauseSingleton{Key: "k", Paused: true}, &fsm.PauseSingleton{Key: "k"}} {
		state.Apply(uint64(i+1), 1, &fsm.Batch{Proposals: []*fsm.Proposal{{Commands: []*fsm.Command{fsm.NewCommand(op)}}}})
		if got := HasState(state.View()); got != (i == 1) {
			t.Errorf("after %v: got %v", op, got)
		}
	}
}
