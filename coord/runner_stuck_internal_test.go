package coord

import (
	"errors"
	"os"
	"testing"
	"time"
)

// exitCluster is a Cluster whose process is simulated if exit is set.
type exitCluster struct {
	Cluster
	exit func(int)
}

func (c exitCluster) SimulatedExit() func(int) { return c.exit }

// Ensures that the reason for an exit is printed. Without a logger, the process would
// otherwise exit silently with code 75.
func TestStuck_ExitIsReportedOnStderr(t *testing.T) {
	run := StuckRun{Key: "singleton:mailer", Token: 1099511627776, Cause: errors.New("lease lost"), Age: 1500 * time.Millisecond}
	const want = `exiting with code 75: the work of "singleton:mailer" (token 1099511627776) did not return within 1.5s of being asked to stop (lease lost), and cannot be stopped any other way`
	if got := run.exitMessage(); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
	run.HeldUp = 12 * time.Second
	if got, want := run.exitMessage(), want+"; the process had been stopped or starved for 12s before"; got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
	run.HeldUp, run.Lost = 0, true
	if got, want := run.exitMessage(), want+"; its lease was revoked or lost, so another process may start the work"; got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
	if s := (StuckConfig{}).withDefaults(exitCluster{}, PolicyExit); s.stderr != os.Stderr {
		t.Errorf("the default takes the line to %v, want standard error", s.stderr)
	}
	if s := (StuckConfig{}).withDefaults(exitCluster{exit: func(int) {}}, PolicyExit); s.stderr != nil {
		t.Error("a simulated process writes to the standard error of the real one")
	}
	if s := (StuckConfig{Exit: func(int) {}}).withDefaults(exitCluster{}, PolicyExit); s.stderr != nil {
		t.Error("a caller's own Exit finds a line on standard error that it did not write")
	}
}
