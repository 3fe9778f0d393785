package harness_test

import (
	"slices"
	"testing"
	"time"

	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// gave returns the events by which a group grants key k to an instance. what is "assigned" or
// "moved".
func gave(rev uint64, what string, token uint64, to string, at time.Duration) []harness.Event {
	return []harness.Event{
		{Revision: rev, Position: 1, Type: "lease.granted", Key: "k", Token: token, Instance: to, Reader: "n1", At: at},
		{Revision: rev, Position: 2, Type: "workload." + what, Key: "k", Token: token, Instance: to, Reader: "n1", At: at},
	}
}

func took(rev uint64, token uint64, reason string, at time.Duration) []harness.Event {
	return []harness.Event{{Revision: rev, Position: 1, Type: "lease.ended", Key: "k", Token: token, Reason: reason, Reader: "n1", At: at}}
}

// loads returns a load of k by a process.
func loads(proc string, from, until time.Duration) harness.Loading {
	return harness.Loading{Proc: proc, Key: "k", Start: from, Stop: until, OK: true}
}

func marked(rev uint64, mark, instance string) []harness.Event {
	return []harness.Event{{Revision: rev, Position: 1, Type: "instance." + mark, Instance: instance, Reader: "n1"}}
}

func atRest(assigner string, wanted int, nobody []string, shares ...harness.Share) []harness.SteadyState {
	return []harness.SteadyState{{Node: "n1", At: 20 * s, Revision: 9, Group: "g", Assigner: assigner, Wanted: wanted, Nobody: nobody, Shares: shares}}
}

// loadsSource is a successful load of a source on a.
func loadsSource(source string, from, until time.Duration) harness.Loading {
	l := loads("a", from, until)
	l.Source = source
	return l
}

// groupHistories lists histories with the group checks that each must fail.
var groupHistories = []struct {
	name string
	h    harness.History
	bad  []string
}{
	{name: "handed over", h: harness.History{
		Meta:   meta(30 * s),
		Runs:   []harness.Run{run("a", 10, 1*s, 5*s), run("b", 11, 5*s+s/2, 30*s)},
		Events: slices.Concat(gave(1, "assigned", 10, "a", s), took(2, 10, "moved", 5*s), gave(3, "moved", 11, "b", 5*s)),
	}},
	{name: "handed over too late", h: harness.History{
		Meta:   meta(30 * s),
		Runs:   []harness.Run{run("a", 10, 1*s, 5*s), run("b", 11, 6*s+s/2, 30*s)},
		Events: slices.Concat(gave(1, "assigned", 10, "a", s), took(2, 10, "moved", 5*s), gave(3, "moved", 11, "b", 5*s)),
	}, bad: []string{harness.CheckHandOver}},
	{name: "late because the successor had to load the code", h: harness.History{
		Meta:   meta(30 * s),
		Runs:   []harness.Run{run("a", 10, 1*s, 5*s), run("b", 11, 7*s+s/2, 30*s)},
		Events: slices.Concat(gave(1, "assigned", 10, "a", s), took(2, 10, "moved", 5*s), gave(3, "moved", 11, "b", 5*s)),
		Loads:  []harness.Loading{loads("b", 5*s, 5*s+s/2), loads("b", 6*s, 7*s)},
	}},
	{name: "late although the successor had loaded the code", h: harness.History{
		Meta:   meta(30 * s),
		Runs:   []harness.Run{run("a", 10, 1*s, 5*s), run("b", 11, 7*s+s/2, 30*s)},
		Events: slices.Concat(gave(1, "assigned", 10, "a", s), took(2, 10, "moved", 5*s), gave(3, "moved", 11, "b", 5*s)),
		Loads:  []harness.Loading{loads("b", 3*s, 4*s), loads("a", 5*s, 7*s)},
	}, bad: []string{harness.CheckHandOver}},
	{name: "late because another process loaded a rollback", h: harness.History{
		Meta:   meta(30 * s),
		Runs:   []harness.Run{run("a", 10, 1*s, 5*s), run("b", 11, 7*s+s/2, 30*s)},
		Events: slices.Concat(gave(1, "assigned", 10, "a", s), took(2, 10, "moved", 5*s), gave(3, "moved", 11, "b", 5*s)),
		Loads:  []harness.Loading{loadsSource("old", 0, s/4), loadsSource("new", s/2, s), loadsSource("old", 4*s, 7*s)},
	}},
	{name: "late while another process loaded new code", h: harness.History{
		Meta:   meta(30 * s),
		Runs:   []harness.Run{run("a", 10, 1*s, 5*s), run("b", 11, 7*s+s/2, 30*s)},
		Events: slices.Concat(gave(1, "assigned", 10, "a", s), took(2, 10, "moved", 5*s), gave(3, "moved", 11, "b", 5*s)),
		Loads:  []harness.Loading{loadsSource("old", 0, s/4), loadsSource("new", s/2, s), loadsSource("newer", 4*s, 7*s)},
	}, bad: []string{harness.CheckHandOver}},
	{name: "late long after the successor loaded the code", h: harness.History{
		Meta:   meta(30 * s),
		Runs:   []harness.Run{run("a", 10, 1*s, 5*s), run("b", 11, 7*s+s/2, 30*s)},
		Events: slices.Concat(gave(1, "assigned", 10, "a", s), took(2, 10, "moved", 5*s), gave(3, "moved", 11, "b", 5*s)),
		Loads:  []harness.Loading{loads("b", 5*s, 5*s+s/2)},
	}, bad: []string{harness.CheckHandOver}},
	{name: "late during a partition", h: harness.History{
		Meta:    meta(30 * s),
		Runs:    []harness.Run{run("a", 10, 1*s, 5*s), run("b", 11, 6*s+s/2, 30*s)},
		Events:  slices.Concat(gave(1, "assigned", 10, "a", s), took(2, 10, "moved", 5*s), gave(3, "moved", 11, "b", 5*s)),
		Windows: []harness.Window{{Fault: "cut", Nodes: []string{"n1"}, From: 6 * s, To: 7 * s}},
	}},
	{name: "late during a drain", h: harness.History{
		Meta:    meta(30 * s),
		Runs:    []harness.Run{run("a", 10, 1*s, 5*s), run("b", 11, 6*s+s/2, 30*s)},
		Events:  slices.Concat(gave(1, "assigned", 10, "a", s), took(2, 10, "moved", 5*s), gave(3, "moved", 11, "b", 5*s)),
		Windows: []harness.Window{{Fault: "drain", Nodes: []string{"n1"}, From: 4 * s, To: 9 * s}},
	}, bad: []string{harness.CheckHandOver}},
	{name: "late because the old lease expired", h: harness.History{
		Meta:   meta(30 * s),
		Runs:   []harness.Run{run("a", 10, 1*s, 5*s), run("b", 11, 8*s, 30*s)},
		Events: slices.Concat(gave(1, "assigned", 10, "a", s), took(2, 10, "expired", 8*s), gave(3, "moved", 11, "b", 8*s)),
	}},
	{name: "late because an intermediate owner never ran it", h: harness.History{
		Meta:   meta(30 * s),
		Runs:   []harness.Run{run("a", 10, 1*s, 5*s), run("c", 12, 8*s, 30*s)},
		Events: slices.Concat(gave(1, "assigned", 10, "a", s), took(2, 10, "moved", 5*s), gave(3, "moved", 11, "b", 5*s), took(4, 11, "moved", 8*s), gave(5, "moved", 12, "c", 8*s)),
	}},
	{name: "assigned to an undrained instance", h: harness.History{
		Events: slices.Concat(marked(1, "draining", "a"), marked(2, "undrained", "a"), gave(3, "assigned", 10, "a", s)),
	}},
	{name: "assigned to a draining instance", h: harness.History{
		Events: slices.Concat(marked(1, "draining", "a"), gave(2, "moved", 10, "a", s)),
	}, bad: []string{harness.CheckPlan}},
	{name: "assigned to a cordoned instance", h: harness.History{
		Events: slices.Concat(marked(1, "cordoned", "a"), marked(2, "undrained", "a"), gave(3, "assigned", 10, "a", s)),
	}, bad: []string{harness.CheckPlan}},
	{name: "balanced", h: harness.History{Rests: atRest("sticky", 7, nil, harness.Share{Instance: "a", Has: 4}, harness.Share{Instance: "b", Has: 3})}},
	{name: "unbalanced", h: harness.History{Rests: atRest("sticky", 8, nil, harness.Share{Instance: "a", Has: 5}, harness.Share{Instance: "b", Has: 3})}, bad: []string{harness.CheckPlan}},
	{name: "unbalanced under the primary assigner", h: harness.History{Rests: atRest("primary", 8, nil, harness.Share{Instance: "a", Has: 8}, harness.Share{Instance: "b"})}},
	{name: "unbalanced because of a cordon", h: harness.History{Rests: atRest("sticky", 8, nil, harness.Share{Instance: "a", Has: 6, Cordoned: true}, harness.Share{Instance: "b", Has: 1}, harness.Share{Instance: "c", Has: 1})}},
	{name: "workload left on a draining instance", h: harness.History{Rests: atRest("sticky", 5, nil, harness.Share{Instance: "a", Has: 1, Draining: true}, harness.Share{Instance: "b", Has: 4})}, bad: []string{harness.CheckPlan}},
	{name: "workload without an owner", h: harness.History{Rests: atRest("sticky", 5, []string{"w1"}, harness.Share{Instance: "a", Has: 2}, harness.Share{Instance: "b", Has: 2})}, bad: []string{harness.CheckPlan}},
	{name: "no owner and no eligible instance", h: harness.History{Rests: atRest("sticky", 1, []string{"w1"}, harness.Share{Instance: "a", Draining: true}, harness.Share{Instance: "b", Cordoned: true})}},
}

// TestCheck_Groups ensures that each history fails exactly the expected group checks.
func TestCheck_Groups(t *testing.T) {
	for _, tc := range groupHistories {
		t.Run(tc.name, func(t *testing.T) {
			var bad []string
			for _, name := range harness.FailedChecks(harness.Check(&tc.h)) {
				if name == harness.CheckHandOver || name == harness.CheckPlan {
					bad = append(bad, name)
				}
			}
			if !slices.Equal(bad, tc.bad) {
				t.Errorf("failed checks: got %v, want %v", bad, tc.bad)
			}
		})
	}
}
