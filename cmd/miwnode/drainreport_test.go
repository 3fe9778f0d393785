package main

import (
	"strings"
	"testing"

	"github.com/miwnode/miwnode/internal/wire"
)

// A drain that ends because the instance's session expired is not reported as a success.
func TestDrain_ReportsDeath(t *testing.T) {
	for reason, want := range map[string]string{"released": "drained and left", "expired": "did not drain"} {
		d := &drainProgress{held: map[string]uint64{"k": 1}, ended: map[string]uint64{}}
		d.apply(wire.Event{Type: "lease.ended", Key: "k", Token: 1, Reason: reason})
		var out strings.Builder
		a := &app{process: process{stdout: &out}}
		if err := a.showDrain("n0", drainReport{Left: true, Died: d.died, Leases: []drainedLease{{Key: "k"}}}, ""); err != nil || !strings.Contains(out.String(), want) {
			t.Errorf("%s: got %q, %v; want %q", reason, out.String(), err, want)
		}
	}
}
