package operate

import (
	"strings"
	"testing"

	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

// A drain that ends because the instance's session expired is not reported as a success.
func TestDrain_ReportsDeath(t *testing.T) {
	for reason, want := range map[string]string{"released": "drained and left", "expired": "did not drain"} {
		d := &drainProgress{held: map[string]uint64{"k": 1}, ended: map[string]uint64{}}
		d.apply(wire.Event{Type: "lease.ended", Key: "k", Token: 1, Reason: reason})
		var out strings.Builder
		a := &cli.App{Stdout: &out}
		if err := showDrain(a, "n0", drainReport{Left: true, Died: d.died, Leases: []drainedLease{{Key: "k"}}}, ""); err != nil || !strings.Contains(out.String(), want) {
			t.Errorf("%s: got %q, %v; want %q", reason, out.String(), err, want)
		}
	}
}

func TestDrainReport_FreeLockIsNoWarning(t *testing.T) {
	var out strings.Builder
	a := &cli.App{Stdout: &out}
	err := showDrain(a, "n0", drainReport{Leases: []drainedLease{{Key: "order", lock: true}, {Key: "mailer"}}}, "")
	if err != nil || !strings.Contains(out.String(), "0 of 1 leases moved; WARNING: 1 lease has no owner") || !strings.Contains(out.String(), "1 lock ended") {
		t.Errorf("got %q, %v; want a warning about one lease", out.String(), err)
	}
}
