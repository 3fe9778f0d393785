package harness

import (
	"testing"
	"testing/synctest"
	"time"
)

// A node whose write has failed drains its work before it exits, which can outlast the disk fault.
// The test runs in a bubble.
func TestOrchestrator_FailedNodeDisturbsUntilItExits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := NewRecorder(Meta{Bounds: Bounds{Election: time.Second}})
		o := &orchestrator{r: r}
		update := r.Trouble(DiskFailure{Node: "n1"})
		if time.Sleep(5 * time.Second); !o.disturbedSince(r.Now()) {
			t.Error("undisturbed while the failed node is running")
		}
		update(func(f *DiskFailure) { f.Ended = r.Now() })
		if time.Sleep(2 * time.Second); o.disturbedSince(r.Now()) {
			t.Error("still disturbed after its exit and an election")
		}
	})
}
