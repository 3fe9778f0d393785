package jepsen_test

import (
	"testing"

	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// TestDefect_Snapshot plants bugs that omit state from a snapshot.
func TestDefect_Snapshot(t *testing.T) {
	skipIfRaceOrShort(t)
	solo := []string{"solo1", "solo2", "solo3"}
	for _, d := range []struct {
		name   string
		defect string
		faults []string
		want   []string
	}{
		{"snapshot_resets_tokens", "TokenResetOnRestore", []string{"crash", "restart", "isolate-leader"}, []string{harness.CheckTokens, harness.CheckHash, harness.CheckRegister}},
		{"snapshot_omits_cached_results", "ResultsForgotten", []string{"crash", "restart", "isolate-leader"}, []string{harness.CheckHash}},
	} {
		t.Run(d.name, func(t *testing.T) {
			t.Parallel()
			searchSeeds(t, simConfig{name: d.name, defect: d.defect, singletons: solo, handles: []string{"raw1", "raw2"}, snapshots: true, late: true},
				only(d.faults...), d.want...)
		})
	}
}
