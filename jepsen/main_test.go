package jepsen_test

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/internal/testing/defect"
	"github.com/miwnode/miwnode/internal/testing/replay"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

var (
	seedFlag  = flag.Int64("seed", 0, "run only this seed (0: use -seeds)")
	seedsFlag = flag.Int("seeds", 0, "number of simulation seeds to run (0: the default)")
	fromFlag  = flag.Int64("from", 1, "first seed")
	keepFlag  = flag.String("report", "", "directory for the reports of failed runs (default: the test's artifact directory)")
)

// The test binary also serves as the observed command of the process tier.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == "worker" {
		os.Exit(harness.Worker(os.Args[2:]))
	}
	testenv.Setup()
	code := m.Run()
	replay.Cleanup()
	defect.Cleanup()
	if binaryDir != "" {
		os.RemoveAll(binaryDir)
	}
	os.Exit(code)
}

// reportDir returns the directory for the reports of t.
func reportDir(t *testing.T) string {
	if *keepFlag != "" {
		return filepath.Join(*keepFlag, strings.ReplaceAll(t.Name(), "/", "_"))
	}
	return t.ArtifactDir()
}

// replayCommand returns the command that runs the seed of t again.
func replayCommand(t *testing.T, seed int64) string {
	if replay.Exact() {
		test, _, _ := strings.Cut(t.Name(), "/")
		return replay.Command(test, seed)
	}
	return fmt.Sprintf("go test ./jepsen -run '^%s$' -seed %d -count 20 -failfast", strings.ReplaceAll(t.Name(), "/", "$/^"), seed)
}

// verify checks h. On a violation it writes a report and fails t.
func verify(t *testing.T, h *harness.History, schedule []harness.Step, extra ...harness.Verdict) *harness.Report {
	t.Helper()
	r := &harness.Report{History: h, Schedule: schedule, Verdicts: append(harness.Check(h), extra...)}
	r.Replay = replayCommand(t, h.Meta.Seed)
	if !r.OK() {
		dir := reportDir(t)
		if err := r.Write(dir); err != nil {
			t.Errorf("report: %v", err)
		}
		t.Errorf("%s\n  report in %s (kept with -artifacts or -report DIR)\n  replay: %s\n  %s", r.Summary(), dir, r.Replay, strings.Join(r.Faults(), "\n  "))
	}
	return r
}
