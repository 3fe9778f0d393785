package harness_test

import (
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

const refusal = "no space left on device"

// writeRefused returns a write that failed on n1 at 10 s.
func writeRefused(said, ended time.Duration, saying string) harness.DiskFailure {
	return harness.DiskFailure{Node: "n1", Proc: "n1/1", What: refusal, At: 10 * s, Said: said, Saying: saying, Ended: ended}
}

func killed(t harness.DiskFailure) harness.DiskFailure {
	t.Killed = true
	return t
}

// acquired returns a successful acquire through a node.
func acquired(node string, call, ret time.Duration) harness.Op {
	return harness.Op{Stream: 1, Node: node, Kind: harness.KindAcquire, Key: "k", Who: "c", Token: 0, Call: call, Return: ret, Outcome: harness.OK, Got: 1}
}

// early is a grant of k observed before the failed write, and late one observed after it.
var early, late = granted(1, 9*s), granted(1, 11*s)

func granted(token uint64, at time.Duration) []harness.Event {
	return []harness.Event{{Revision: 1, Type: "lease.granted", Key: "k", Token: token, Reader: "n1", At: at}}
}

// Bounds of meta: TTL 4 s; the recording ends after a minute.
var diskFailures = []struct {
	name    string
	trouble harness.DiskFailure
	ops     []harness.Op
	runs    []harness.Run
	events  []harness.Event
	bad     string // part of the expected violation, or "" for none
}{
	{
		"reported at once, stopped in time", writeRefused(10100*time.Millisecond, 15*s, "storage failed: append to the log: "+refusal),
		[]harness.Op{acquired("n1", 9*s, 9500*time.Millisecond), acquired("n1", 9900*time.Millisecond, 10200*time.Millisecond), acquired("n2", 12*s, 13*s), acquired("n1", 20*s, 21*s)},
		[]harness.Run{on("n1", 1, 5*s, 13*s), on("n2", 2, 15*s, 20*s)},
		nil, "",
	},
	{"never reported", writeRefused(harness.Never, harness.Never, ""), nil, nil, nil, "never reported it"},
	{"never reported, but stopped", writeRefused(harness.Never, 12*s, ""), nil, nil, nil, "never reported it"},
	{"reported too late", writeRefused(11100*time.Millisecond, 15*s, refusal), nil, nil, nil, "only at 11.1s"},
	{"reported another error", writeRefused(10100*time.Millisecond, 15*s, "no leader"), nil, nil, nil, `the node reported "no leader"`},
	{"stopped too late", writeRefused(10100*time.Millisecond, 25*s, refusal), nil, nil, nil, "had not stopped 14s later"},
	{"never stopped", writeRefused(10100*time.Millisecond, harness.Never, refusal), nil, nil, nil, "had not stopped 14s later"},
	{"served a call afterwards", writeRefused(10100*time.Millisecond, 15*s, refusal), []harness.Op{acquired("n1", 11*s, 12*s)}, nil, nil, "acquire of k, sent to the node at 11s, succeeded at 12s"},
	{"started work afterwards", writeRefused(10100*time.Millisecond, 15*s, refusal), nil, []harness.Run{on("n1", 1, 11*s, 12*s)}, nil, "k started on the node at 11s"},
	{"started work under an earlier grant", writeRefused(10100*time.Millisecond, 15*s, refusal), nil, []harness.Run{on("n1", 1, 11*s, 12*s)}, early, ""},
	{"started work under a later grant", writeRefused(10100*time.Millisecond, 15*s, refusal), nil, []harness.Run{on("n1", 1, 11*s, 12*s)}, late, "k started on the node at 11s"},
	{"killed before it could report", killed(writeRefused(harness.Never, 10500*time.Millisecond, "")), nil, nil, nil, ""},
	{"killed after it should have reported", killed(writeRefused(harness.Never, 12*s, "")), nil, nil, nil, "never reported it"},
	{"killed while stopping", killed(writeRefused(10*s, 30*s, refusal)), nil, nil, nil, ""},
}

// TestCheck_DiskFailure checks the verdicts on a process's reaction to a failed write.
func TestCheck_DiskFailure(t *testing.T) {
	for _, c := range diskFailures {
		t.Run(c.name, func(t *testing.T) {
			h := &harness.History{Meta: meta(time.Minute), Ops: c.ops, Runs: c.runs, Events: c.events, Troubles: []harness.DiskFailure{c.trouble}}
			v := verdictOf(t, harness.Check(h), harness.CheckDisk)
			if v.OK != (c.bad == "") || v.Checked != 1 || !strings.Contains(strings.Join(v.Faults, "\n"), c.bad) {
				t.Errorf("ok %t, checked %d: %q; want %q", v.OK, v.Checked, v.Faults, c.bad)
			}
		})
	}
}

// The stop limit of a real process grows by exactly the time that it was paused.
func TestCheck_DiskFailureWhilePaused(t *testing.T) {
	for ended, want := range map[time.Duration]bool{28 * s: true, 30 * s: false} {
		h := &harness.History{
			Meta: meta(time.Minute), Troubles: []harness.DiskFailure{writeRefused(10*s, ended, refusal)},
			Windows: []harness.Window{{Fault: "pause", Nodes: []string{"n1"}, From: 11 * s, To: 16 * s}, {Fault: "pause", Nodes: []string{"n2"}, From: 16 * s, To: 25 * s}},
		}
		h.Meta.Tier = "processes"
		if v := verdictOf(t, harness.Check(h), harness.CheckDisk); v.OK != want {
			t.Errorf("exit at %v: ok %t %q, want %t", ended, v.OK, v.Faults, want)
		}
	}
}
