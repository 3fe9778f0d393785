package demo

import (
	"io"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// A suspension hides one gap, and excuses a workload that never ran.
func TestSuspendedGapIsNotMeasured(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := newObserver(&timeline{out: io.Discard}, []string{"w", "paused", "idle"})
		o.begin("w", "n1", 1).end()
		o.suspend([]string{"w", "paused"})
		time.Sleep(time.Minute)
		run := o.begin("w", "n1", 2)
		o.suspend([]string{"w"}) // it runs, so there is no gap to hide
		run.end()
		time.Sleep(2 * time.Second)
		o.begin("w", "n2", 3)
		o.close()
		if _, gaps, _ := o.totals(); gaps != "1 of them takeovers, longest gap 2s" {
			t.Errorf("the totals are %q", gaps)
		}
		if idle := o.neverRan(); !slices.Equal(idle, []string{"idle"}) {
			t.Errorf("%v never ran, want only idle", idle)
		}
	})
}
