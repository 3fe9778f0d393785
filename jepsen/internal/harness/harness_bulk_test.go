package harness

import (
	"bufio"
	"bytes"
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/platform/runreport"
)

// Only a pause or starvation of its own node excuses work that outlives its lease.
func TestBulkRuns(t *testing.T) {
	type messages = []runreport.Message
	start, invalid := runreport.Message{Kind: runreport.Start, At: 1, Key: "k"}, runreport.Message{Kind: runreport.Invalid, At: 4}
	alive, stop := runreport.Message{Kind: runreport.Alive, At: 8}, runreport.Message{Kind: runreport.Stop, At: 9}
	lost := messages{start, invalid, alive, stop}
	for _, c := range []struct {
		name           string
		report         messages
		fault, node    string
		from, to, stop time.Duration
	}{
		{"valid after a pause", messages{start, alive, stop}, "pause", "n1", 5, 7, 9},
		{"lost in a pause", lost, "pause", "n1", 5, 7, 5},
		{"lost after a pause", lost, faultShortPause, "n1", 2, 3, 9},
		{"lost while starved", lost, "busy-all", "n1", 2, Never, 4},
		{"lost in a partition", lost, "cut", "n1", 2, 7, 9},
		{"another node paused", lost, "pause", "n2", 5, 7, 9},
		{"killed", messages{start, alive}, "crash", "n1", 9, Never, 8},
	} {
		var report bytes.Buffer
		for _, m := range c.report {
			_ = json.NewEncoder(&report).Encode(m)
		}
		o := &Observer{r: NewRecorder(Meta{}), open: map[string]int{}, bulk: map[string]int{}}
		o.r.AddWindow(Window{Fault: c.fault, Nodes: []string{c.node}, From: c.from, To: c.to})
		o.listenToProcess("n1/1", bufio.NewScanner(&report))
		if runs := o.r.Finish().Runs; len(runs) != 1 || runs[0].Stop != c.stop || o.Running("k") != 0 {
			t.Errorf("%s: runs %+v, want one that stopped at %v", c.name, runs, c.stop)
		}
	}
}

// One overlap among many keys is found, and the timelines show its key.
func TestBulkReport(t *testing.T) {
	h := &History{Meta: Meta{Length: 9}}
	for i := range 2000 {
		h.Meta.Bounds.Wanted = append(h.Meta.Bounds.Wanted, bulkKey(i))
		h.Runs = append(h.Runs, Run{Proc: "n1/1", Key: bulkKey(i), Token: 1, Stop: 9})
	}
	h.Runs = append(h.Runs, Run{Proc: "n2/1", Key: "bulk/1234", Token: 2, Start: 8, Stop: 9})
	r := &Report{History: h, Verdicts: Check(h)}
	if got := FailedChecks(r.Verdicts); !slices.Equal(got, []string{CheckOverlap}) {
		t.Errorf("failed checks: %v, want only %s", got, CheckOverlap)
	}
	if keys := r.page().Data.Keys; len(keys) != 6 || keys[5].Name != "bulk/1234" {
		t.Errorf("the page shows %d keys, want five and bulk/1234", len(keys))
	}
	var b strings.Builder
	_ = r.text(&b)
	if text := b.String(); !strings.Contains(text, "omits 1994 keys") || !strings.Contains(text, "start  bulk/1234") || strings.Contains(text, "bulk/1235") {
		t.Errorf("want five keys, bulk/1234 and a notice:\n%s", text)
	}
}
