package jepsen_test

import (
	"testing"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/jepsen"
	"github.com/miwnode/miwnode/node"
)

// TestDefect_Snapshot plants bugs that omit state from a snapshot.
func TestDefect_Snapshot(t *testing.T) {
	skipIfRaceOrShort(t)
	solo := []string{"solo1", "solo2", "solo3"}
	for _, d := range []struct {
		name    string
		defects node.Defects
		faults  []string
		want    []string
	}{
		{"snapshot_resets_tokens", node.Defects{FSM: fsm.Defects{TokenResetOnRestore: true}}, []string{"crash", "restart", "isolate-leader"}, []string{jepsen.CheckTokens, jepsen.CheckHash, jepsen.CheckRegister}},
		{"snapshot_omits_cached_results", node.Defects{FSM: fsm.Defects{ResultsForgotten: true}}, []string{"crash", "restart", "isolate-leader"}, []string{jepsen.CheckHash}},
	} {
		t.Run(d.name, func(t *testing.T) {
			t.Parallel()
			searchSeeds(t, simConfig{name: d.name, defect: d.name, defects: d.defects, singletons: solo, handles: []string{"raw1", "raw2"}, snapshots: true, late: true},
				only(d.faults...), d.want...)
		})
	}
}
