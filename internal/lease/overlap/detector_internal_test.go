package overlap

import (
	"fmt"
	"log/slog"
	"testing"

	"github.com/miwnode/miwnode/internal/clock"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
)

// Stale and duplicate reports are ignored, and memory is bounded.
func TestDetector_ReportsAreChecked(t *testing.T) {
	clk := clock.NewFake(1, 0)
	var overlaps int
	d := NewDetector(protocol.Config{Clock: clk, Log: slog.New(slog.DiscardHandler), Observe: protocol.Observer{Overlapped: func() { overlaps++ }}}, nil)
	d.term, d.nodes, d.keys = 7, map[string]*trackedNode{}, map[string]*trackedKey{}
	d.handovers.reset(true)
	report := func(seq uint64, runs ...*nodepb.RunInterval) *nodepb.RunReport {
		return &nodepb.RunReport{Term: 7, Seq: seq, Sent: int64(clk.Boot()), Runs: runs, InstanceId: "i"}
	}
	a := protocol.Sender{NodeID: "a", Boot: 2}
	running := &nodepb.RunInterval{Run: 1, Key: "k", Token: 1}
	if r := d.Accept(a, 7, report(5, running), clk.Boot()); r == nil || r.Term != 7 {
		t.Fatalf("not taken: %v", r)
	}
	for name, r := range map[string]*nodepb.RunReply{
		"the same again":    d.Accept(a, 7, report(5), clk.Boot()),
		"an older one":      d.Accept(a, 7, report(4), clk.Boot()),
		"an earlier boot":   d.Accept(protocol.Sender{NodeID: "a", Boot: 1}, 7, report(9), clk.Boot()),
		"of another term":   d.Accept(a, 6, report(9), clk.Boot()),
		"nothing to report": d.Accept(a, 7, nil, clk.Boot()),
	} {
		if r != nil {
			t.Errorf("%s was taken", name)
		}
	}
	// An echo of what was never sent is no round trip.
	q := report(6)
	q.EchoSeq, q.EchoReceived = 99, int64(clk.Boot())
	d.Accept(a, 7, q, clk.Boot())
	if len(d.nodes["a"].clock.trips) != 0 {
		t.Error("a trip of an unknown report counts")
	}
	// More runs of one key than fit, and more keys.
	seq := uint64(10)
	for i := range uint64(20) {
		d.Accept(protocol.Sender{NodeID: fmt.Sprint("n", i), Boot: 1}, 7, report(1, &nodepb.RunInterval{Run: i + 2, Key: "k", Token: i + 2}), clk.Boot())
	}
	if n := len(d.keys["k"].runs); n != maxRunsPerKey {
		t.Errorf("%d runs of one key, want %d", n, maxRunsPerKey)
	}
	for i := 0; i < maxTrackedRuns+5000; i += maxReported {
		var runs []*nodepb.RunInterval
		for j := range maxReported {
			runs = append(runs, &nodepb.RunInterval{Run: uint64(100 + i + j), Key: fmt.Sprint("key", i+j), Token: uint64(100 + i + j)})
		}
		seq++
		d.Accept(a, 7, report(seq, runs...), clk.Boot())
	}
	if d.total != maxTrackedRuns {
		t.Errorf("%d runs in memory, want %d", d.total, maxTrackedRuns)
	}
	for i := range uint64(2 * maxHandovers) {
		d.handovers.add(i+1, i+2)
	}
	if len(d.handovers.by) != maxHandovers || d.handovers.from(2*maxHandovers+1) != 2*maxHandovers || d.handovers.from(2) != 0 {
		t.Errorf("%d grants remembered, want the newest %d", len(d.handovers.by), maxHandovers)
	}
	// Nothing is mapped, so nothing is certain.
	if overlaps != 0 {
		t.Errorf("%d overlaps of runs of which nothing is known", overlaps)
	}
	// Silent nodes are dropped together with their runs.
	d.sweep(clk.Boot() + 10*nodeRetention)
	if d.total != 0 || len(d.nodes) != 0 || len(d.keys) != 0 {
		t.Errorf("left of the silent: %d runs, %d nodes, %d keys", d.total, len(d.nodes), len(d.keys))
	}
}

func TestDetector_FinishedRunsMakeRoom(t *testing.T) {
	clk := clock.NewFake(1, 0)
	d := NewDetector(protocol.Config{Clock: clk}, nil)
	d.reset()
	n := d.trackNode(protocol.Sender{NodeID: "a"}, 0, nil)
	for i := range maxTrackedRuns {
		r := d.addRun(fmt.Sprint("order/", i), n, 0)
		r.over = true
		d.finished = append(d.finished, finishedRun{r, 0})
	}
	d.sweep(0)
	if d.addRun("mailer", n, 0) == nil {
		t.Error("finished locks keep a new run from being checked")
	}
}
