package harness_test

import (
	"slices"
	"testing"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// pinned returns one event about key k and instance a, which holds it with token 10.
func pinned(rev uint64, what, by string) []harness.Event {
	return []harness.Event{{Revision: rev, Position: 1, Type: what, Key: "k", Token: 10, Instance: "a", By: by, Reader: "n1", At: s}}
}

// TestCheck_Pins checks the verdicts on plans that involve a pinned workload.
func TestCheck_Pins(t *testing.T) {
	has := gave(1, "assigned", 10, "a", s)
	for _, c := range []struct {
		name   string
		events []harness.Event
		bad    bool
	}{
		{name: "plan moves a pinned workload", bad: true, events: slices.Concat(has, pinned(2, "workload.pinned", "operator"), pinned(3, "lease.transferring", fsm.ByPlanner))},
		{name: "plan prepares a successor for a pinned workload", bad: true, events: slices.Concat(has, pinned(2, "workload.pinned", "operator"), pinned(3, "workload.preparing", fsm.ByPlanner))},
		{name: "plan moves it again after a cancelled move", bad: true, events: slices.Concat(
			has, pinned(2, "workload.preparing", fsm.ByPlanner), pinned(3, "workload.pinned", "operator"), pinned(4, "workload.kept", ""), pinned(5, "workload.preparing", fsm.ByPlanner))},
		{name: "not pinned", events: slices.Concat(has, pinned(3, "lease.transferring", fsm.ByPlanner))},
		{name: "unpinned", events: slices.Concat(has, pinned(2, "workload.pinned", "operator"), pinned(3, "workload.unpinned", "operator"), pinned(4, "lease.transferring", fsm.ByPlanner))},
		{name: "move began before the pin", events: slices.Concat(has, pinned(2, "workload.preparing", fsm.ByPlanner), pinned(3, "workload.pinned", "operator"), pinned(4, "lease.transferring", fsm.ByPlanner))},
		{name: "operator moves it", events: slices.Concat(has, pinned(2, "workload.pinned", "operator"), pinned(3, "lease.transferring", "operator"))},
		{name: "pinned instance is draining", events: slices.Concat(has, pinned(2, "workload.pinned", "operator"), marked(3, "draining", "a"), pinned(4, "lease.transferring", fsm.ByPlanner))},
		{name: "pinned instance left the group", events: slices.Concat(has, pinned(2, "workload.pinned", "operator"), pinned(3, "group.updated", ""), pinned(4, "lease.transferring", fsm.ByPlanner))},
	} {
		t.Run(c.name, func(t *testing.T) {
			h := harness.History{Meta: meta(30 * s), Events: c.events}
			failed := slices.Contains(harness.FailedChecks(harness.Check(&h)), harness.CheckPlan)
			if failed != c.bad {
				t.Errorf("%s failed: %v, want %v", harness.CheckPlan, failed, c.bad)
			}
		})
	}
}
