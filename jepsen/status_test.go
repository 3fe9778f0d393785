package jepsen

import (
	"testing"
	"time"

	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// The progress line shows the current state.
func TestTorture_ProgressLine(t *testing.T) {
	p := harness.Progress{Elapsed: 83 * time.Second, Length: 2 * time.Minute, Ops: 1204, Uncertain: 12, Grants: 345, Leader: "n2", Violations: []string{"x"}}
	if got, want := progressLine(p, []string{"cut n1", "pause n3"}), "01:23/02:00  ops 1204 (12 uncertain)  grants 345  leader n2  faults: cut n1, pause n3  violations 1"; got != want {
		t.Errorf("%s\nwant\n%s", got, want)
	}
	if got, want := progressLine(harness.Progress{Length: time.Minute}, nil), "00:00/01:00  ops 0 (0 uncertain)  grants 0  leader none  faults: none  violations 0"; got != want {
		t.Errorf("%s\nwant\n%s", got, want)
	}
}
