package harness_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// on returns a run of k on a node.
func on(node string, token uint64, start, stop time.Duration) harness.Run {
	return harness.Run{Proc: node + "/1", Node: node, Key: "k", Token: token, Start: start, Stop: stop, End: "killed"}
}

// passed returns the events of a key that passes from token 1 to token 2.
func passed(reason string, at time.Duration) []harness.Event {
	return []harness.Event{
		{Revision: 1, Type: "lease.granted", Key: "k", Token: 1, Reader: "n1"},
		{Revision: 7, Type: "lease.ended", Key: "k", Token: 1, Reason: reason, Reader: "n1", At: at},
		{Revision: 8, Type: "lease.granted", Key: "k", Token: 2, Reader: "n1", At: at},
	}
}

// passedTwice returns the events of a key that passes from token 1 to 2, which is released
// without a run, and then to 3.
func passedTwice(reason string, at, again time.Duration) []harness.Event {
	return []harness.Event{
		{Revision: 1, Type: "lease.granted", Key: "k", Token: 1, Reader: "n1"},
		{Revision: 7, Type: "lease.ended", Key: "k", Token: 1, Reason: reason, Reader: "n1", At: at},
		{Revision: 8, Type: "lease.granted", Key: "k", Token: 2, Reader: "n1", At: at},
		{Revision: 10, Type: "lease.ended", Key: "k", Token: 2, Reason: "released", Reader: "n1", At: again},
		{Revision: 11, Type: "lease.granted", Key: "k", Token: 3, Reader: "n1", At: again},
	}
}

// kept returns a window in which an operator has paused the key.
func kept(key string, from, to time.Duration) harness.Window {
	return harness.Window{Fault: "pause-workload", Keys: []string{key}, From: from, To: to}
}

func hit(fault string, from, to time.Duration, nodes ...string) harness.Window {
	return harness.Window{Fault: fault, Nodes: nodes, From: from, To: to, Text: fault}
}

// leads returns a leader change that precedes the new grant in passed.
func leads(at time.Duration) harness.Event {
	return harness.Event{Revision: 6, Type: "leader.changed", Node: "n2", Reader: "n1", At: at}
}

// plannerExpired returns the expiry of a planner's lease that precedes the new grant in
// passed.
func plannerExpired(group string, at time.Duration) harness.Event {
	return harness.Event{Revision: 6, Type: "lease.ended", Key: "miw/group/" + group + "/planner", Reason: "expired", Reader: "n1", At: at}
}

// Bounds of meta: TTL 4 s, election 2 s, slack 1 s.
var gaps = []struct {
	name    string
	runs    []harness.Run
	events  []harness.Event
	windows []harness.Window
	checked int
	bad     bool
}{
	{
		"handover within a commit",
		[]harness.Run{on("n1", 1, s, 10*s), on("n2", 2, 10900*time.Millisecond, 20*s)},
		passed("released", 10*s), nil, 1, false,
	},
	{
		"handover too slow",
		[]harness.Run{on("n1", 1, s, 10*s), on("n2", 2, 11100*time.Millisecond, 20*s)},
		passed("released", 10*s), nil, 1, true,
	},
	{
		"handover too slow at a restart of the holder",
		[]harness.Run{on("n1", 1, s, 10*s), on("n2", 2, 12*s, 20*s)},
		passed("released", 10*s),
		[]harness.Window{hit("restart", 9*s, 11*s, "n1")},
		1, true,
	},
	{
		"handover from a partitioned node has no bound",
		[]harness.Run{on("n1", 1, s, 10*s), on("n2", 2, 12*s, 20*s)},
		passed("released", 10*s),
		[]harness.Window{hit("cut", 9*s, 11*s, "n1")},
		0, false,
	},
	{
		"handover during a leader change",
		[]harness.Run{on("n1", 1, s, 10*s), on("n2", 2, 12*s, 20*s)},
		append(passed("released", 10*s), leads(11*s)), nil, 1, false,
	},
	{
		"earlier leader change is no excuse",
		[]harness.Run{on("n1", 1, s, 10*s), on("n2", 2, 12*s, 20*s)},
		append(passed("released", 10*s), leads(9*s)), nil, 1, true,
	},
	{
		"handover under a dead planner counts from its expiry",
		[]harness.Run{on("n1", 1, s, 10*s), on("n2", 2, 13*s, 20*s)},
		append(passed("released", 10*s), plannerExpired("k", 12500*time.Millisecond)), nil, 1, false,
	},
	{
		"handover too slow after the planner expired",
		[]harness.Run{on("n1", 1, s, 10*s), on("n2", 2, 13*s, 20*s)},
		append(passed("released", 10*s), plannerExpired("k", 11*s)), nil, 1, true,
	},
	{
		"the planner of another group is no excuse",
		[]harness.Run{on("n1", 1, s, 10*s), on("n2", 2, 13*s, 20*s)},
		append(passed("released", 10*s), plannerExpired("other", 12500*time.Millisecond)), nil, 1, true,
	},
	{
		"crash reported by the guard at once",
		[]harness.Run{on("n1", 1, s, 10*s), on("n2", 2, 10900*time.Millisecond, 20*s)},
		passed("crashed", 10*s),
		[]harness.Window{hit("crash", 10*s, 12*s, "n1")},
		1, false,
	},
	{
		"crash that takes a TTL",
		[]harness.Run{on("n1", 1, s, 10*s), on("n2", 2, 14*s, 20*s)},
		passed("crashed", 10*s),
		[]harness.Window{hit("crash", 10*s, 12*s, "n1")},
		1, true,
	},
	{
		"crash under a dead planner counts from its expiry",
		[]harness.Run{on("n1", 1, s, 10*s), on("n2", 2, 13*s, 20*s)},
		append(passed("crashed", 10*s), plannerExpired("k", 12500*time.Millisecond)),
		[]harness.Window{hit("crash", 10*s, 12*s, "n1")},
		1, false,
	},
	{
		"crash too slow after the planner expired",
		[]harness.Run{on("n1", 1, s, 10*s), on("n2", 2, 13*s, 20*s)},
		append(passed("crashed", 10*s), plannerExpired("k", 11500*time.Millisecond)),
		[]harness.Window{hit("crash", 10*s, 12*s, "n1")},
		1, true,
	},
	{
		"crash under a second fault has only the widest bound",
		[]harness.Run{on("n1", 1, s, 10*s), on("n2", 2, 14*s, 20*s)},
		passed("crashed", 10*s),
		[]harness.Window{hit("crash", 10*s, 12*s, "n1"), hit("pause", 9*s, 13*s, "n3")},
		0, false,
	},
	{
		"lost under a slow disk counts from the healing",
		[]harness.Run{on("n1", 1, s, 10*s), on("n2", 2, 16900*time.Millisecond, 20*s)},
		passed("expired", 14*s),
		[]harness.Window{hit(harness.DiskSlow, 6*s, 12*s, "n1")},
		1, false,
	},
	{
		"lost under a slow disk, too slow after the healing",
		[]harness.Run{on("n1", 1, s, 10*s), on("n2", 2, 17100*time.Millisecond, 20*s)},
		passed("expired", 14*s),
		[]harness.Window{hit(harness.DiskSlow, 6*s, 12*s, "n1")},
		1, true,
	},
	{
		"lost under a full disk counts from the stop of the run",
		[]harness.Run{on("n1", 1, s, 10*s), on("n2", 2, 14900*time.Millisecond, 20*s)},
		passed("expired", 14*s),
		[]harness.Window{hit(harness.FaultDisk, 6*s, 12*s, "n1")},
		1, false,
	},
	{
		"lost under a full disk, for more than a TTL and a commit",
		[]harness.Run{on("n1", 1, s, 10*s), on("n2", 2, 15100*time.Millisecond, 20*s)},
		passed("expired", 14*s),
		[]harness.Window{hit(harness.FaultDisk, 6*s, 12*s, "n1")},
		1, true,
	},
	{
		"restart counts from the start",
		[]harness.Run{on("n1", 1, s, 10*s), on("n2", 2, 12900*time.Millisecond, 20*s)},
		passed("restarted", 12*s),
		[]harness.Window{hit("crash-host", 10*s, 12*s, "n1")},
		1, false,
	},
	{
		"restart too slow",
		[]harness.Run{on("n1", 1, s, 10*s), on("n2", 2, 14*s, 20*s)},
		passed("restarted", 12*s),
		[]harness.Window{hit("crash-host", 10*s, 12*s, "n1")},
		1, true,
	},
	{
		"restart under a dead planner counts from its expiry",
		[]harness.Run{on("n1", 1, s, 10*s), on("n2", 2, 14*s, 20*s)},
		append(passed("restarted", 12*s), plannerExpired("k", 13500*time.Millisecond)),
		[]harness.Window{hit("crash-host", 10*s, 12*s, "n1")},
		1, false,
	},
	{
		"restart too slow after the planner expired",
		[]harness.Run{on("n1", 1, s, 10*s), on("n2", 2, 14*s, 20*s)},
		append(passed("restarted", 12*s), plannerExpired("k", 12500*time.Millisecond)),
		[]harness.Window{hit("crash-host", 10*s, 12*s, "n1")},
		1, true,
	},
	{
		"a TTL and a commit",
		[]harness.Run{on("n1", 1, s, 13*s), on("n2", 2, 14900*time.Millisecond, 20*s)},
		passed("expired", 14*s),
		[]harness.Window{hit("pause", 10*s, 18*s, "n1")},
		1, false,
	},
	{
		"more than a TTL and a commit",
		[]harness.Run{on("n1", 1, s, 13*s), on("n2", 2, 15100*time.Millisecond, 20*s)},
		passed("expired", 15*s),
		[]harness.Window{hit("pause", 10*s, 18*s, "n1")},
		1, true,
	},
	{
		"a new leader gives a full TTL",
		[]harness.Run{on("n1", 1, s, 13*s), on("n2", 2, 16*s, 20*s)},
		append(passed("expired", 16*s), leads(11*s)),
		[]harness.Window{hit("pause", 10*s, 18*s, "n1")},
		1, false,
	},
	{
		"no node is eligible",
		[]harness.Run{on("n1", 1, s, 10*s), on("n2", 2, 16*s, 20*s)},
		passed("expired", 14*s),
		[]harness.Window{hit("crash-host", 10*s, 18*s, "n1"), hit("cordon", 9*s, 15*s, "n3"), hit("left-group", 11*s, 15900*time.Millisecond, "n2")},
		0, false,
	},
	{
		"one node is eligible at all times",
		[]harness.Run{on("n1", 1, s, 10*s), on("n2", 2, 16*s, 20*s)},
		passed("expired", 14*s),
		[]harness.Window{hit("crash-host", 10*s, 18*s, "n1"), hit("cordon", 9*s, 11*s, "n3"), hit("left-group", 11*s, 15900*time.Millisecond, "n2")},
		1, true,
	},
	{
		"unused grant within the bound",
		[]harness.Run{on("n1", 1, s, 11*s), on("n3", 3, 15500*time.Millisecond, 20*s)},
		passedTwice("expired", 14*s, 15400*time.Millisecond),
		[]harness.Window{hit("crash-host", 10*s, 18*s, "n1")},
		1, false,
	},
	{
		"unused grant too late",
		[]harness.Run{on("n1", 1, s, 11*s), on("n3", 3, 15500*time.Millisecond, 20*s)},
		passedTwice("expired", 15100*time.Millisecond, 15400*time.Millisecond),
		[]harness.Window{hit("crash-host", 10*s, 18*s, "n1")},
		1, true,
	},
	{
		"handover through an owner that never ran",
		[]harness.Run{on("n1", 1, s, 10*s), on("n3", 3, 13*s, 20*s)},
		passedTwice("released", 10900*time.Millisecond, 12900*time.Millisecond), nil, 1, false,
	},
	{
		"handover too slow to an owner that never ran",
		[]harness.Run{on("n1", 1, s, 10*s), on("n3", 3, 13*s, 20*s)},
		passedTwice("released", 11100*time.Millisecond, 12900*time.Millisecond), nil, 1, true,
	},
	{
		"leader change after the next grant is no excuse",
		[]harness.Run{on("n1", 1, s, 10*s), on("n3", 3, 13*s, 20*s)},
		append(passedTwice("released", 11100*time.Millisecond, 12900*time.Millisecond), harness.Event{Revision: 9, Type: "leader.changed", Node: "n2", Reader: "n1", At: 12 * s}), nil, 1, true,
	},
	{
		"handover of a paused workload",
		[]harness.Run{on("n1", 1, s, 10*s), on("n2", 2, 13*s, 20*s)},
		passed("released", 12500*time.Millisecond),
		[]harness.Window{kept("k", 9*s, 12*s)},
		0, false,
	},
	{
		"another paused workload is no excuse",
		[]harness.Run{on("n1", 1, s, 10*s), on("n2", 2, 13*s, 20*s)},
		passed("released", 12500*time.Millisecond),
		[]harness.Window{kept("other", 9*s, 12*s)},
		1, true,
	},
	{
		"fault on two nodes has only the widest bound",
		[]harness.Run{on("n1", 1, s, 13*s), on("n2", 2, 18*s, 20*s)},
		passed("expired", 18*s),
		[]harness.Window{hit("cut-link", 10*s, 18*s, "n1", "n2")},
		0, false,
	},
}

// TestCheck_Bounds ensures that each kind of gap is checked against its own bound, and only if
// it has at most one cause.
func TestCheck_Bounds(t *testing.T) {
	for _, g := range gaps {
		t.Run(g.name, func(t *testing.T) {
			h := &harness.History{Meta: meta(20 * s), Runs: g.runs, Events: g.events, Windows: g.windows}
			v := verdictOf(t, harness.Check(h), harness.CheckBounds)
			if v.OK == g.bad || v.Checked != g.checked {
				t.Errorf("ok %v, checked %d, want %v and %d: %v", v.OK, v.Checked, !g.bad, g.checked, v.Faults)
			}
		})
	}
}

// TestCheck_TakeOverAfterUnusedGrant ensures that a key that does not run is detected even if
// it was granted in time.
func TestCheck_TakeOverAfterUnusedGrant(t *testing.T) {
	for _, c := range []struct {
		name string
		runs []harness.Run
		ok   bool
	}{
		{"a later owner runs it", []harness.Run{on("n1", 1, s, 11*s), on("n3", 3, 17*s, 30*s)}, true},
		{"too late", []harness.Run{on("n1", 1, s, 11*s), on("n3", 3, 18100*time.Millisecond, 30*s)}, false},
		{"never runs again", []harness.Run{on("n1", 1, s, 11*s)}, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			h := &harness.History{Meta: meta(30 * s), Runs: c.runs, Events: passedTwice("expired", 14*s, 16900*time.Millisecond)}
			if v := verdictOf(t, harness.Check(h), harness.CheckTakeOver); v.OK != c.ok {
				t.Errorf("take-over ok: got %v, want %v: %v", v.OK, c.ok, v.Faults)
			}
		})
	}
}

func verdictOf(t *testing.T, all []harness.Verdict, check string) harness.Verdict {
	t.Helper()
	for _, v := range all {
		if v.Check == check {
			return v
		}
	}
	t.Fatalf("no verdict %s", check)
	return harness.Verdict{}
}

func record(stream int, call, ret time.Duration, total uint64) harness.Op {
	return harness.Op{Stream: stream, Kind: harness.KindRecord, Key: "j", Call: call, Return: ret, Outcome: harness.OK, Got: total}
}

func total(stream int, call, ret time.Duration, n uint64) harness.Op {
	return harness.Op{Stream: stream, Kind: harness.KindTotal, Key: "j", Call: call, Return: ret, Outcome: harness.OK, Got: n}
}

func repeat(stream int, call, ret time.Duration, first, again uint64) harness.Op {
	return harness.Op{Stream: stream, Kind: harness.KindRepeat, Key: "j", Call: call, Return: ret, Outcome: harness.OK, Token: first, Got: again}
}

func gauge(node string, boot int, when harness.GaugeTime, goroutines, handles int) harness.Gauge {
	return harness.Gauge{Node: node, Boot: boot, When: when, Goroutines: goroutines, Handles: handles}
}

// processHistories lists histories with the check that each must fail, or "" for none.
var processHistories = []struct {
	name string
	h    harness.History
	bad  string
}{
	{"records counted once", harness.History{Ops: []harness.Op{record(1, 1*s, 2*s, 1), record(2, 1*s, 3*s, 2), total(1, 4*s, 5*s, 2)}}, ""},
	{"uncertain record counts", harness.History{Ops: []harness.Op{lost(record(1, 1*s, 2*s, 0)), record(2, 3*s, 4*s, 2), total(2, 5*s, 6*s, 2)}}, ""},
	{"uncertain record does not count", harness.History{Ops: []harness.Op{lost(record(1, 1*s, 2*s, 0)), record(2, 3*s, 4*s, 1), total(2, 5*s, 6*s, 1)}}, ""},
	{"a record that counts twice", harness.History{Ops: []harness.Op{record(1, 1*s, 2*s, 1), record(1, 3*s, 4*s, 3)}}, harness.CheckRecords},
	{"one total for two records", harness.History{Ops: []harness.Op{record(1, 1*s, 2*s, 1), record(2, 1*s, 2*s, 1)}}, harness.CheckRecords},
	{"totals out of time order", harness.History{Ops: []harness.Op{record(1, 1*s, 2*s, 2), record(2, 3*s, 4*s, 1)}}, harness.CheckRecords},
	{"a record that was lost", harness.History{Ops: []harness.Op{record(1, 1*s, 2*s, 1), record(1, 3*s, 4*s, 2), total(2, 5*s, 6*s, 1)}}, harness.CheckRecords},
	{"a total of more than was sent", harness.History{Ops: []harness.Op{record(1, 1*s, 2*s, 1), total(2, 5*s, 6*s, 2)}}, harness.CheckRecords},
	{"read concurrent with a record", harness.History{Ops: []harness.Op{record(1, 1*s, 4*s, 1), total(2, 2*s, 3*s, 1), total(2, 5*s, 6*s, 1)}}, ""},
	{"retry returns the first total", harness.History{Ops: []harness.Op{record(1, 1*s, 2*s, 1), repeat(1, 3*s, 4*s, 1, 1)}}, ""},
	{"retry is counted", harness.History{Ops: []harness.Op{record(1, 1*s, 2*s, 1), repeat(1, 3*s, 4*s, 1, 2)}}, harness.CheckRecords},

	{"unexpected exit", harness.History{Exits: []harness.Exit{{Node: "n1", At: 5 * s, Code: 2}}}, harness.CheckExits},
	{"exit under a full disk", harness.History{Exits: []harness.Exit{{Node: "n1", At: 5 * s, Code: 1}}, Windows: []harness.Window{hit("full-disk", 4*s, 6*s, "n1")}}, ""},
	{"exit under another node's full disk", harness.History{Exits: []harness.Exit{{Node: "n1", At: 5 * s, Code: 1}}, Windows: []harness.Window{hit("full-disk", 4*s, 6*s, "n2")}}, harness.CheckExits},
	{"exit long after a full disk", harness.History{Exits: []harness.Exit{{Node: "n1", At: 22 * s, Code: 1}}, Windows: []harness.Window{hit("full-disk", 4*s, 6*s, "n1")}}, harness.CheckExits},

	{"graceful stop in time", harness.History{Leaves: []harness.Leave{{Node: "n1", Took: 9 * s, Bound: 10 * s, Done: true}}}, ""},
	{"graceful stop too slow", harness.History{Leaves: []harness.Leave{{Node: "n1", Took: 11 * s, Bound: 10 * s, Done: true}}}, harness.CheckLeave},
	{"graceful stop never finishes", harness.History{Leaves: []harness.Leave{{Node: "n1", Took: 9 * s, Bound: 10 * s}}}, harness.CheckLeave},

	{"leaked process", harness.History{Found: []harness.Finding{{Check: harness.CheckLeaks, What: "process 7"}}}, harness.CheckLeaks},
	{"node does not recover", harness.History{Found: []harness.Finding{{Check: harness.CheckRecovery, What: "n3 is not ready"}}}, harness.CheckRecovery},
	{"as many goroutines and handles as before", harness.History{Gauges: []harness.Gauge{
		gauge("n1", 1, harness.Before, 120, 50), gauge("n2", 1, harness.Before, 80, 30), gauge("n2", 1, harness.During, 900, 900), gauge("n2", 1, harness.After, 125, 52),
	}}, ""},
	{"goroutines that leak", harness.History{Gauges: []harness.Gauge{gauge("n1", 1, harness.Before, 120, 50), gauge("n2", 1, harness.After, 161, 50)}}, harness.CheckLeaks},
	{"handles that leak", harness.History{Gauges: []harness.Gauge{gauge("n1", 1, harness.Before, 120, 50), gauge("n2", 2, harness.After, 120, 75)}}, harness.CheckLeaks},
	{"older binary reports no goroutines", harness.History{Gauges: []harness.Gauge{gauge("n1", 1, harness.Before, -1, 50), gauge("n1", 1, harness.After, -1, 50)}}, ""},
}

// TestCheck_Processes tests the checks of jobs and of real processes.
func TestCheck_Processes(t *testing.T) {
	for _, c := range processHistories {
		t.Run(c.name, func(t *testing.T) {
			h := c.h
			h.Meta = harness.Meta{Nodes: []string{"n1", "n2", "n3"}, Length: 20 * s}
			failed := harness.FailedChecks(harness.CheckProcesses(&h))
			want := "[" + c.bad + "]"
			if got := fmt.Sprint(failed); got != want {
				t.Errorf("failed %v, want %v", got, want)
			}
		})
	}
}
