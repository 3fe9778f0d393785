package jepsen_test

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/testing/defect"
	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// TestShrink ensures that irrelevant faults are dropped and the rest are shortened.
func TestShrink(t *testing.T) {
	var steps []harness.Step
	for i := range 13 {
		steps = append(steps, harness.Step{At: time.Duration(i+1) * 8 * time.Second, For: 8 * time.Second, Fault: fmt.Sprintf("f%d", i)})
	}
	has := func(steps []harness.Step, fault string, least time.Duration) bool {
		return slices.ContainsFunc(steps, func(s harness.Step) bool { return s.Fault == fault && s.For >= least })
	}
	for _, c := range []struct {
		name  string
		fails func([]harness.Step) bool
		want  []harness.Step
	}{
		{"two distant faults, one with a minimum duration", func(s []harness.Step) bool { return has(s, "f2", 3*time.Second) && has(s, "f11", 0) }, []harness.Step{
			{At: 750 * time.Millisecond, For: 4 * time.Second, Fault: "f2"}, {At: 1312500 * time.Microsecond, For: 125 * time.Millisecond, Fault: "f11"},
		}},
		{"any three", func(s []harness.Step) bool { return len(s) >= 3 }, []harness.Step{
			{At: 687500 * time.Microsecond, For: 125 * time.Millisecond, Fault: "f10"}, {At: 1187500 * time.Microsecond, For: 125 * time.Millisecond, Fault: "f11"}, {At: 1687500 * time.Microsecond, For: 125 * time.Millisecond, Fault: "f12"},
		}},
		{"no fault at all", func([]harness.Step) bool { return true }, nil},
		{"never fails again", func([]harness.Step) bool { return false }, steps},
	} {
		t.Run(c.name, func(t *testing.T) {
			got := harness.Shrink(steps, c.fails)
			if !slices.Equal(got, c.want) {
				t.Errorf("shrunk to %v, want %v", got, c.want)
			}
		})
	}
	if steps[2].For != 8*time.Second || len(steps) != 13 {
		t.Errorf("Shrink modified its input: %v", steps)
	}
}

// TestShrink_PlantedBug follows the debugging workflow end to end. A report's schedule fails
// again with -replay, -shrink reduces it, and the result fails with the bug and passes without
// it.
func TestShrink_PlantedBug(t *testing.T) {
	skipIfRaceOrShort(t)
	self := defect.Binary(t)
	run := func(args ...string) (out string, failed bool) {
		cmd := exec.CommandContext(t.Context(), self, append([]string{"-test.run", "^TestSim$", "-test.timeout", "5m"}, args...)...)
		raw, err := cmd.CombinedOutput()
		if err != nil && cmd.ProcessState == nil {
			t.Fatal(err)
		}
		return string(raw), err != nil
	}
	dir := t.TempDir()
	// With DeadGrant, a queue keeps the place of an ended session, so a key can stay with it.
	whole := filepath.Join(dir, "report.json")
	schedule := []harness.Step{
		{At: 2 * time.Second, For: time.Second, Fault: "wall-jump", Node: "n3", Jump: time.Minute},
		{At: 5 * time.Second, For: 8 * time.Second, Fault: "crash", Node: "n2"},
		{At: 14 * time.Second, For: time.Second, Fault: "clock-rate", Node: "n3", Amount: 1.01},
		{At: 15 * time.Second, For: 8 * time.Second, Fault: "crash", Node: "n1"},
		{At: 25 * time.Second, For: 8 * time.Second, Fault: "crash", Node: "n3"},
	}
	raw, err := json.Marshal(map[string]any{"meta": harness.Meta{Seed: 4}, "schedule": schedule})
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(whole, raw, 0o644); err != nil {
		t.Fatal(err)
	}
	out, failed := run("-schedule", whole, "-defect", "DeadGrant", "-test.count", "10", "-test.failfast", "-replay", "4", "-shrink", "-patience", "3m", "-report", dir)
	if !failed || !strings.Contains(out, harness.CheckTakeOver+": ") {
		t.Fatalf("the bug was not caught by %s:\n%s", harness.CheckTakeOver, out)
	}
	if !regexp.MustCompile(`seed 4 failed [1-3] more times in [1-4] runs`).MatchString(out) {
		t.Errorf("the output lacks the number of repeated failures:\n%s", out)
	}
	small := filepath.Join(dir, "TestSim_seed=4", "smallest", "report.json")
	seed, steps, err := harness.ReadSchedule(small)
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	if seed != 4 || len(steps) < 1 || len(steps) > 3 || slices.ContainsFunc(steps, func(s harness.Step) bool { return s.Fault != "crash" }) {
		t.Errorf("seed %d, shrunk to %v, want one to three crashes of seed 4:\n%s", seed, steps, out)
	}
	if !strings.Contains(out, fmt.Sprintf("%d of 5 faults suffice", len(steps))) || !strings.Contains(out, "-schedule "+small) {
		t.Errorf("the output lacks the shrunk schedule or its command:\n%s", out)
	}
	if out, failed := run("-schedule", small, "-defect", "DeadGrant", "-test.count", "30", "-test.failfast", "-report", filepath.Join(dir, "again")); !failed || !strings.Contains(out, harness.CheckTakeOver+": ") {
		t.Errorf("the shrunk schedule does not fail %s:\n%s", harness.CheckTakeOver, out)
	}
	if out, failed := run("-schedule", small, "-report", filepath.Join(dir, "sound")); failed {
		t.Errorf("the shrunk schedule fails without the bug:\n%s", out)
	}
}
