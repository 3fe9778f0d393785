package jepsen_test

import (
	"slices"
	"testing"

	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// timedChecks bound the time that something takes, which assumes that no goroutine is late.
var timedChecks = []string{"liveness", harness.CheckTakeOver, harness.CheckBounds, harness.CheckHandOver, harness.CheckLeave, harness.CheckDisk}

// verifySafety is verify for a run with -delays. It applies all checks except timedChecks.
func verifySafety(t *testing.T, r *harness.Report) {
	t.Helper()
	r.Verdicts = slices.DeleteFunc(r.Verdicts, func(v harness.Verdict) bool { return slices.Contains(timedChecks, v.Check) })
	r.Replay = replayCommand(t, r.History.Meta.Seed)
	t.Log(r.Summary())
	if len(r.History.Runs) == 0 {
		t.Error("no work ran")
	}
	if !r.OK() {
		dir := reportDir(t)
		if err := r.Write(dir); err != nil {
			t.Errorf("report: %v", err)
		}
		t.Errorf("report in %s (kept with -artifacts or -report DIR)", dir)
	}
}
