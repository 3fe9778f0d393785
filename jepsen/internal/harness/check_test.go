package harness_test

import (
	"bytes"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

const s = time.Second

func acq(stream int, who string, call, ret time.Duration, got uint64) harness.Op {
	return harness.Op{Stream: stream, Kind: harness.KindAcquire, Key: "k", Who: who, Call: call, Return: ret, Outcome: harness.OK, Got: got}
}

func held(stream int, who string, call, ret time.Duration, by uint64) harness.Op {
	return harness.Op{Stream: stream, Kind: harness.KindAcquire, Key: "k", Who: who, Call: call, Return: ret, Outcome: harness.Refused, Code: "lease_held", Got: by}
}

func lost(o harness.Op) harness.Op {
	o.Outcome, o.Return, o.Got = harness.Uncertain, harness.Never, 0
	return o
}

func rel(stream int, who string, call, ret time.Duration, token uint64) harness.Op {
	return harness.Op{Stream: stream, Kind: harness.KindRelease, Key: "k", Who: who, Call: call, Return: ret, Outcome: harness.OK, Token: token}
}

func stale(o harness.Op) harness.Op {
	o.Outcome, o.Code = harness.Refused, "stale_token"
	return o
}

func read(stream int, call, ret time.Duration, got uint64) harness.Op {
	return harness.Op{Stream: stream, Kind: harness.KindRead, Key: "k", Call: call, Return: ret, Outcome: harness.OK, Got: got}
}

func run(proc string, token uint64, start, stop time.Duration) harness.Run {
	return harness.Run{Proc: proc, Key: "k", Token: token, Start: start, Stop: stop, End: "returned"}
}

func event(reader string, rev uint64, typ string, token uint64, at time.Duration) harness.Event {
	e := harness.Event{Revision: rev, Type: typ, Key: "k", Token: token, Reader: reader, At: at}
	if typ == "lease.ended" {
		e.Reason = "released"
	}
	return e
}

func meta(length time.Duration) harness.Meta {
	return harness.Meta{Nodes: []string{"n1", "n2", "n3"}, Length: length, Bounds: harness.Bounds{TTL: 4 * s, Election: 2 * s, Slack: s, Wanted: []string{"k"}}}
}

// histories lists histories with exactly the checks that each must fail.
var histories = []struct {
	name string
	h    harness.History
	bad  []string
}{
	{name: "empty"},
	{name: "acquire, refuse, release, acquire", h: harness.History{Ops: []harness.Op{
		acq(1, "a", 1*s, 2*s, 10), held(2, "b", 3*s, 4*s, 10), read(2, 5*s, 6*s, 10), rel(1, "a", 7*s, 8*s, 10), acq(2, "b", 9*s, 10*s, 11),
	}}},
	{name: "concurrent release and acquire", h: harness.History{Ops: []harness.Op{
		acq(1, "a", 1*s, 2*s, 10), rel(1, "a", 3*s, 9*s, 10), acq(2, "b", 4*s, 5*s, 11), read(3, 6*s, 7*s, 11),
	}}},
	{name: "granted twice", h: harness.History{Ops: []harness.Op{
		acq(1, "a", 1*s, 2*s, 10), acq(2, "b", 3*s, 4*s, 11),
	}}, bad: []string{harness.CheckRegister}},
	{name: "granted twice, but the first had expired unseen by its client", h: harness.History{
		Ops:    []harness.Op{acq(1, "a", 1*s, 2*s, 10), acq(2, "b", 9*s, 10*s, 11)},
		Events: []harness.Event{event("n1", 5, "lease.granted", 10, 2*s), {Revision: 7, Type: "lease.ended", Key: "k", Token: 10, Reason: "expired", Reader: "n1", At: 9 * s}, event("n1", 8, "lease.granted", 11, 10*s)},
	}},
	{name: "expired, and released later all the same", h: harness.History{
		Ops:    []harness.Op{acq(1, "a", 1*s, 2*s, 10), rel(1, "a", 20*s, 21*s, 10)},
		Events: []harness.Event{event("n1", 5, "lease.granted", 10, 2*s), {Revision: 7, Type: "lease.ended", Key: "k", Token: 10, Reason: "expired", Reader: "n1", At: 9 * s}},
	}, bad: []string{harness.CheckAcks}},
	{name: "smaller token", h: harness.History{Ops: []harness.Op{
		acq(1, "a", 1*s, 2*s, 10), rel(1, "a", 3*s, 4*s, 10), acq(2, "b", 5*s, 6*s, 9),
	}}, bad: []string{harness.CheckRegister}},
	{name: "stale read", h: harness.History{Ops: []harness.Op{
		acq(1, "a", 1*s, 2*s, 10), rel(1, "a", 3*s, 4*s, 10), read(2, 5*s, 6*s, 10),
	}}, bad: []string{harness.CheckRegister}},
	{name: "read of a free key that is held", h: harness.History{Ops: []harness.Op{
		acq(1, "a", 1*s, 2*s, 10), read(2, 5*s, 6*s, 0),
	}}, bad: []string{harness.CheckRegister}},
	{name: "lost response: granted", h: harness.History{Ops: []harness.Op{
		lost(acq(1, "a", 1*s, 0, 0)), held(2, "b", 3*s, 4*s, 0), read(3, 5*s, 6*s, 12), acq(4, "a", 7*s, 8*s, 12), rel(4, "a", 9*s, 10*s, 12), acq(2, "b", 11*s, 12*s, 13),
	}}},
	{name: "lost response: never granted", h: harness.History{Ops: []harness.Op{
		lost(acq(1, "a", 1*s, 0, 0)), read(3, 3*s, 4*s, 0), acq(2, "b", 5*s, 6*s, 12),
	}}},
	{name: "lost response does not excuse two grants", h: harness.History{Ops: []harness.Op{
		lost(acq(1, "a", 1*s, 0, 0)), read(3, 3*s, 4*s, 12), acq(2, "b", 5*s, 6*s, 13),
	}}, bad: []string{harness.CheckRegister}},
	{name: "lost release, applied late", h: harness.History{Ops: []harness.Op{
		acq(1, "a", 1*s, 2*s, 10), lost(rel(1, "a", 3*s, 0, 10)), read(3, 4*s, 5*s, 10), acq(2, "b", 6*s, 7*s, 11), stale(rel(4, "a", 8*s, 9*s, 10)),
	}}},
	{name: "late retry of a release frees the next grant", h: harness.History{
		Ops: []harness.Op{
			acq(1, "a", 1*s, 2*s, 10), rel(1, "a", 3*s, 4*s, 10), acq(2, "b", 5*s, 6*s, 11), rel(1, "a", 7*s, 8*s, 10), acq(3, "c", 9*s, 10*s, 12),
		},
		Runs: []harness.Run{run("b", 11, 6*s, 12*s), run("c", 12, 10*s, 11*s)},
	}, bad: []string{harness.CheckRegister, harness.CheckOverlap}},
	{name: "reported as not applied, but applied", h: harness.History{Ops: []harness.Op{
		{Stream: 1, Kind: harness.KindAcquire, Key: "k", Who: "a", Call: 1 * s, Return: 2 * s, Outcome: harness.Failed, Code: "closing"},
		held(2, "b", 3*s, 4*s, 12), acq(1, "a", 5*s, 6*s, 12),
	}}, bad: []string{harness.CheckRegister}},
	{name: "overlapping calls in one stream", h: harness.History{Ops: []harness.Op{
		read(1, 1*s, 5*s, 0), read(1, 2*s, 3*s, 0),
	}}, bad: []string{harness.CheckHistory}},
	{name: "runs one after the other", h: harness.History{Runs: []harness.Run{run("a", 10, 1*s, 5*s), run("b", 11, 5*s, 9*s)}}},
	{name: "runs of two owners overlap", h: harness.History{Runs: []harness.Run{run("a", 10, 1*s, 5*s), run("b", 11, 4*s, 9*s)}}, bad: []string{harness.CheckOverlap}},
	{name: "a long run overlaps the next but one", h: harness.History{Runs: []harness.Run{run("a", 10, 1*s, 9*s), run("b", 11, 2*s, 3*s), run("c", 12, 8*s, 9*s)}}, bad: []string{harness.CheckOverlap}},
	{name: "restarted under the same grant", h: harness.History{Runs: []harness.Run{run("a", 10, 1*s, 2*s), run("a", 10, 3*s, 4*s), run("b", 11, 5*s, 6*s)}}},
	{name: "same token in two processes", h: harness.History{Runs: []harness.Run{run("a", 10, 1*s, 2*s), run("b", 10, 3*s, 4*s)}}, bad: []string{harness.CheckTokens}},
	{name: "old token again", h: harness.History{Runs: []harness.Run{run("a", 10, 1*s, 2*s), run("b", 11, 3*s, 4*s), run("a", 10, 5*s, 6*s)}}, bad: []string{harness.CheckRegister, harness.CheckTokens}[1:]},
	{name: "acknowledged, and not in the log", h: harness.History{
		Ops:    []harness.Op{acq(1, "a", 1*s, 2*s, 10)},
		Events: []harness.Event{event("n1", 5, "lease.granted", 11, 9*s)},
	}, bad: []string{harness.CheckRegister, harness.CheckAcks}},
	{name: "ran without a grant", h: harness.History{
		Runs:   []harness.Run{run("a", 12, 12*s, 13*s)},
		Events: []harness.Event{event("n1", 5, "lease.granted", 11, 9*s), event("n1", 6, "lease.ended", 11, 10*s)},
	}, bad: []string{harness.CheckAcks}},
	{name: "grant after the last read of the log", h: harness.History{
		Meta:   harness.Meta{Read: 3 * s},
		Events: []harness.Event{event("n1", 5, "lease.granted", 10, s), event("n1", 6, "lease.ended", 10, 2*s)},
		Runs:   []harness.Run{run("a", 10, 1*s, 2*s), run("b", 11, 4*s, 5*s)},
	}},
	{name: "missing grant before the last read of the log", h: harness.History{
		Meta:   harness.Meta{Read: 5 * s},
		Events: []harness.Event{event("n1", 5, "lease.granted", 10, s), event("n1", 6, "lease.ended", 10, 2*s)},
		Runs:   []harness.Run{run("a", 10, 1*s, 2*s), run("b", 11, 4*s, 6*s)},
	}, bad: []string{harness.CheckAcks}},
	{name: "tokens decrease in the log", h: harness.History{
		Events: []harness.Event{{Revision: 4, Type: "lease.granted", Key: "x", Token: 12, Reader: "n1", At: s}, {Revision: 5, Type: "lease.granted", Key: "y", Token: 11, Reader: "n1", At: 2 * s}},
	}, bad: []string{harness.CheckTokens}},
	{name: "one revision, two states", h: harness.History{Samples: []harness.Sample{{Node: "n1", Revision: 7, Hash: "aa"}, {Node: "n2", Revision: 8, Hash: "bb"}, {Node: "n2", Revision: 7, Hash: "cc"}}}, bad: []string{harness.CheckHash}},
	{name: "one revision, one state", h: harness.History{Samples: []harness.Sample{{Node: "n1", Revision: 7, Hash: "aa"}, {Node: "n2", Revision: 7, Hash: "aa"}}}},
	{name: "two readers agree", h: harness.History{Events: []harness.Event{event("n1", 5, "lease.granted", 10, s), event("n2", 5, "lease.granted", 10, 2*s), event("n1", 6, "lease.ended", 10, 3*s), event("n2", 6, "lease.ended", 10, 3*s)}}},
	{name: "a reader misses one", h: harness.History{Events: []harness.Event{
		event("n1", 5, "lease.granted", 10, s), event("n1", 6, "lease.ended", 10, 2*s), event("n1", 7, "lease.granted", 11, 3*s),
		event("n2", 5, "lease.granted", 10, s), event("n2", 7, "lease.granted", 11, 3*s),
	}}, bad: []string{harness.CheckEvents}},
	{name: "a reader misses one and resyncs", h: harness.History{Events: []harness.Event{
		event("n1", 5, "lease.granted", 10, s), event("n1", 6, "lease.ended", 10, 2*s), event("n1", 7, "lease.granted", 11, 3*s),
		event("n2", 5, "lease.granted", 10, s),
		{Revision: 7, Type: "lease.granted", Key: "k", Token: 11, Reader: "n2", At: 3 * s, Resync: true},
	}}},
	{name: "a reader gets one twice", h: harness.History{Events: []harness.Event{event("n1", 5, "lease.granted", 10, s), event("n1", 5, "lease.granted", 10, 2*s)}}, bad: []string{harness.CheckEvents}},
	{name: "readers differ", h: harness.History{Events: []harness.Event{event("n1", 5, "lease.granted", 10, s), event("n2", 5, "lease.granted", 11, 2*s)}}, bad: []string{harness.CheckEvents}},
	{name: "taken over in time", h: harness.History{Meta: meta(30 * s), Runs: []harness.Run{run("a", 10, 1*s, 8*s), run("b", 11, 14*s, 30*s)}}},
	{name: "taken over too late", h: harness.History{Meta: meta(30 * s), Runs: []harness.Run{run("a", 10, 1*s, 8*s), run("b", 11, 16*s, 30*s)}}, bad: []string{harness.CheckTakeOver}},
	{name: "never taken over", h: harness.History{Meta: meta(30 * s), Runs: []harness.Run{run("a", 10, 1*s, 8*s)}}, bad: []string{harness.CheckTakeOver}},
	{name: "late, but a majority was cut off", h: harness.History{
		Meta: meta(30 * s), Runs: []harness.Run{run("a", 10, 1*s, 8*s), run("b", 11, 16*s, 30*s)},
		Windows: []harness.Window{{Fault: "cut", Nodes: []string{"n1", "n2"}, From: 7 * s, To: 12 * s}},
	}},
	{name: "late, and only one node was hit, all the time", h: harness.History{
		Meta: meta(30 * s), Runs: []harness.Run{run("a", 10, 1*s, 8*s), run("b", 11, 20*s, 30*s)},
		Windows: []harness.Window{{Fault: "pause", Nodes: []string{"n1"}, From: 7 * s, To: 25 * s}},
	}, bad: []string{harness.CheckTakeOver}},
	{name: "late, but faults kept changing", h: harness.History{
		Meta: meta(30 * s), Runs: []harness.Run{run("a", 10, 1*s, 8*s), run("b", 11, 20*s, 30*s)},
		Windows: []harness.Window{{Fault: "pause", Nodes: []string{"n1"}, From: 7 * s, To: 13 * s}, {Fault: "pause", Nodes: []string{"n2"}, From: 14 * s, To: 18 * s}},
	}},
}

// TestCheck ensures that valid histories pass and invalid ones fail the expected checks.
func TestCheck(t *testing.T) {
	for _, tc := range histories {
		t.Run(strings.ReplaceAll(tc.name, " ", "_"), func(t *testing.T) {
			vs := harness.Check(&tc.h)
			got := harness.FailedChecks(vs)
			if !slices.Equal(got, tc.bad) {
				t.Errorf("failed checks: got %v, want %v", got, tc.bad)
				for _, v := range vs {
					for _, f := range v.Faults {
						t.Logf("%s: %s", v.Check, f)
					}
				}
			}
		})
	}
}

// TestHistory_JSONL ensures that a history survives being written and read.
func TestHistory_JSONL(t *testing.T) {
	want := harness.History{
		Meta:    meta(30 * s),
		Ops:     []harness.Op{acq(1, "a", 1*s, 2*s, 10), lost(rel(1, "a", 3*s, 0, 10))},
		Runs:    []harness.Run{run("a", 10, 1*s, 5*s)},
		Events:  []harness.Event{event("n1", 5, "lease.granted", 10, s)},
		Samples: []harness.Sample{{Node: "n1", At: s, Revision: 7, Hash: "aa"}},
		Rests:   []harness.SteadyState{{Node: "n1", At: s, Revision: 7, Group: "g", Assigner: "sticky", Wanted: 2, Nobody: []string{"w1"}, Shares: []harness.Share{{Instance: "a", Has: 1}}}},
		Windows: []harness.Window{{Fault: "cut", Nodes: []string{"n1"}, From: s, To: 2 * s}},
		Notes:   []harness.Note{{At: s, Node: "n1", Text: "leads"}},
	}
	var buf bytes.Buffer
	if err := want.WriteJSONL(&buf); err != nil {
		t.Fatal(err)
	}
	if n := strings.Count(buf.String(), "\n"); n != 9 {
		t.Errorf("lines: got %d, want 9", n)
	}
	got, err := harness.ReadJSONL(&buf)
	if err != nil {
		t.Fatal(err)
	}
	if !reflect.DeepEqual(*got, want) {
		t.Errorf("got %+v, want %+v", *got, want)
	}
}

// TestRecorder_Streams ensures that an uncertain call stays open, that its client continues as
// a new stream, and that failed reads are not recorded.
func TestRecorder_Streams(t *testing.T) {
	r := harness.NewRecorder(harness.Meta{})
	st := r.Stream("a")
	st.Call(harness.Op{Kind: harness.KindAcquire, Key: "k"}).OK(7)
	st.Call(harness.Op{Kind: harness.KindRelease, Key: "k", Token: 7}).Uncertain("uncertain")
	st.Call(harness.Op{Kind: harness.KindRead, Key: "k"}).Failed("no_quorum")
	st.Call(harness.Op{Kind: harness.KindRead, Key: "k"}).OK(7)
	h := r.Finish()
	if len(h.Ops) != 3 {
		t.Fatalf("operations: got %d, want 3: %+v", len(h.Ops), h.Ops)
	}
	if h.Ops[0].Stream != 1 || h.Ops[1].Stream != 1 || h.Ops[2].Stream != 2 {
		t.Errorf("streams: got %d %d %d, want 1 1 2", h.Ops[0].Stream, h.Ops[1].Stream, h.Ops[2].Stream)
	}
	if h.Ops[1].Return != harness.Never {
		t.Errorf("return of the uncertain release: got %v, want never", h.Ops[1].Return)
	}
}

// TestRecorder_Kill ensures that the runs of a killed process stop with it, and that its later
// runs are ignored.
func TestRecorder_Kill(t *testing.T) {
	r := harness.NewRecorder(harness.Meta{})
	a := r.Start(harness.Run{Proc: "n1/1", Key: "k", Token: 7}, nil)
	r.Kill("n1/1", "crash")
	a.Stop()
	if ghost := r.Start(harness.Run{Proc: "n1/1", Key: "k", Token: 7}, nil); ghost != nil {
		t.Error("a dead process started a run")
	}
	h := r.Finish()
	if len(h.Runs) != 1 || h.Runs[0].End != "crash" {
		t.Errorf("runs: got %+v, want one that ended by crash", h.Runs)
	}
}

// TestRecorder_Pause ensures that a paused process runs nothing, and resumes only work whose
// lease is still valid.
func TestRecorder_Pause(t *testing.T) {
	r := harness.NewRecorder(harness.Meta{})
	kept := r.Start(harness.Run{Proc: "n1/1", Key: "a", Token: 7}, func() bool { return true })
	gone := r.Start(harness.Run{Proc: "n1/1", Key: "b", Token: 8}, func() bool { return false })
	r.Pause("n1/1")
	late := r.Start(harness.Run{Proc: "n1/1", Key: "c", Token: 9}, func() bool { return false })
	r.Resume("n1/1")
	kept.Stop()
	gone.Stop()
	late.Stop()
	var got []string
	for _, run := range r.Finish().Runs {
		got = append(got, run.Key+" "+run.End)
	}
	slices.Sort(got)
	if want := []string{"a paused", "a returned", "b paused"}; !slices.Equal(got, want) {
		t.Errorf("runs: got %v, want %v", got, want)
	}
}
