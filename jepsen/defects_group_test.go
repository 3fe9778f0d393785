package jepsen_test

import (
	"testing"

	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// TestDefect_Group plants bugs in how the state machine assigns a group's workloads.
func TestDefect_Group(t *testing.T) {
	skipIfRaceOrShort(t)
	for _, d := range []struct {
		name   string
		defect string
		want   string
	}{
		{"move_does_not_wait_for_the_stop", "MoveAtOnce", harness.CheckOverlap},
		{"successor_is_not_rechecked", "SuccessorUnseen", harness.CheckPlan},
		{"free_workload_wakes_no_planner", "FreeUnseen", harness.CheckTakeOver},
	} {
		t.Run(d.name, func(t *testing.T) {
			t.Parallel()
			run := func(t *testing.T, cfg simConfig, faults []harness.Fault) (*harness.History, []harness.Step, []harness.Verdict) {
				cfg.group = drawGroup(cfg.seed)
				return simulateGroup(t, cfg, faults)
			}
			searchSeedsWith(t, run, simConfig{name: d.name, defect: d.defect, operator: true},
				only("cut", "crash", "pause", "restart"), d.want)
		})
	}
}
