package overlap

import (
	"fmt"
	"log/slog"
	"testing"

	"github.com/miwnode/miwnode/node/internal/clock"
	"github.com/miwnode/miwnode/node/internal/consensus"
	"github.com/miwnode/miwnode/node/nodepb"
)

// Reports that come late, twice or under another name change nothing; what is
// kept is bounded.
func TestWitness_ReportsAreChecked(t *testing.T) {
	clk := clock.NewFake(1, 0)
	var overlaps int
	w := NewDetector(consensus.Config{Clock: clk, Log: slog.New(slog.DiscardHandler), Observe: consensus.Observer{Overlapped: func() { overlaps++ }}}, nil)
	w.term, w.nodes, w.keys = 7, map[string]*seenNode{}, map[string]*seenKey{}
	w.passed.reset(true)
	report := func(seq uint64, runs ...*nodepb.RunInterval) *nodepb.RunReport {
		return &nodepb.RunReport{Term: 7, Seq: seq, Sent: int64(clk.Boot()), Runs: runs, InstanceId: "i"}
	}
	a := consensus.Sender{NodeID: "a", Boot: 2}
	running := &nodepb.RunInterval{Run: 1, Key: "k", Token: 1}
	if r := w.Take(a, 7, report(5, running), clk.Boot()); r == nil || r.Term != 7 {
		t.Fatalf("not taken: %v", r)
	}
	for name, r := range map[string]*nodepb.RunReply{
		"the same again":    w.Take(a, 7, report(5), clk.Boot()),
		"an older one":      w.Take(a, 7, report(4), clk.Boot()),
		"an earlier boot":   w.Take(consensus.Sender{NodeID: "a", Boot: 1}, 7, report(9), clk.Boot()),
		"of another term":   w.Take(a, 6, report(9), clk.Boot()),
		"nothing to report": w.Take(a, 7, nil, clk.Boot()),
	} {
		if r != nil {
			t.Errorf("%s was taken", name)
		}
	}
	// An echo of what was never sent is no round trip.
	q := report(6)
	q.EchoSeq, q.EchoReceived = 99, int64(clk.Boot())
	w.Take(a, 7, q, clk.Boot())
	if len(w.nodes["a"].clock.trips) != 0 {
		t.Error("a trip of an unknown report counts")
	}
	// More runs of one key than fit, and more keys.
	seq := uint64(10)
	for i := range uint64(20) {
		w.Take(consensus.Sender{NodeID: fmt.Sprint("n", i), Boot: 1}, 7, report(1, &nodepb.RunInterval{Run: i + 2, Key: "k", Token: i + 2}), clk.Boot())
	}
	if n := len(w.keys["k"].runs); n != maxSeenPerKey {
		t.Errorf("%d runs of one key, want %d", n, maxSeenPerKey)
	}
	for i := 0; i < maxSeen+5000; i += maxReported {
		var runs []*nodepb.RunInterval
		for j := range maxReported {
			runs = append(runs, &nodepb.RunInterval{Run: uint64(100 + i + j), Key: fmt.Sprint("key", i+j), Token: uint64(100 + i + j)})
		}
		seq++
		w.Take(a, 7, report(seq, runs...), clk.Boot())
	}
	if w.total != maxSeen {
		t.Errorf("%d runs in memory, want %d", w.total, maxSeen)
	}
	for i := range uint64(2 * maxPassed) {
		w.passed.add(i+1, i+2)
	}
	if len(w.passed.by) != maxPassed || w.passed.from(2*maxPassed+1) != 2*maxPassed || w.passed.from(2) != 0 {
		t.Errorf("%d grants remembered, want the newest %d", len(w.passed.by), maxPassed)
	}
	// Nothing is mapped, so nothing is certain.
	if overlaps != 0 {
		t.Errorf("%d overlaps of runs of which nothing is known", overlaps)
	}
	// Who is silent is forgotten, and its runs with it.
	w.sweep(clk.Boot() + 10*silentAfter)
	if w.total != 0 || len(w.nodes) != 0 || len(w.keys) != 0 {
		t.Errorf("left of the silent: %d runs, %d nodes, %d keys", w.total, len(w.nodes), len(w.keys))
	}
}
