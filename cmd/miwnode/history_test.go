package main

import (
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/wire"
)

func TestDowntimeText(t *testing.T) {
	entry := func(kind string, d time.Duration) wire.HistoryEntry {
		return wire.HistoryEntry{FormerToken: 1, DowntimeKind: kind, Downtime: new(wire.Duration(d))}
	}
	unknown := wire.HistoryEntry{FormerToken: 1, DowntimeKind: "unknown"}
	idle := wire.HistoryEntry{FormerToken: 1, DowntimeKind: "idle"}
	for _, c := range []struct {
		grants []wire.HistoryEntry
		want   string
	}{
		{[]wire.HistoryEntry{entry("measured", 4203*time.Microsecond)}, "4.2ms"},
		{[]wire.HistoryEntry{entry("upper_bound", 12301*time.Millisecond)}, "<=12.4s"}, // never rounded down
		{[]wire.HistoryEntry{entry("upper_bound", 61001*time.Millisecond)}, "<=1m2s"},
		{[]wire.HistoryEntry{entry("measured", time.Second), entry("upper_bound", 2*time.Second)}, "<=2s"},
		{[]wire.HistoryEntry{entry("measured", 3*time.Second), entry("upper_bound", 2*time.Second)}, "3s"},
		{[]wire.HistoryEntry{entry("measured", 3*time.Second), entry("lower_bound", time.Second)}, ">=3s"},
		{[]wire.HistoryEntry{entry("upper_bound", 3*time.Second), entry("lower_bound", time.Second)}, "unknown"},
		{[]wire.HistoryEntry{entry("measured", time.Second), unknown}, "unknown"},
		{[]wire.HistoryEntry{entry("measured", time.Second), idle}, "1s"},
		{[]wire.HistoryEntry{idle}, "0s"},
	} {
		if got := longestDowntime(c.grants); got != c.want {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
	// An older node sends no downtime.
	if got := downtimeText(wire.HistoryEntry{FormerToken: 1}); got != "unknown" {
		t.Errorf("got %q without a downtime, want unknown", got)
	}
	if got := downtimeText(wire.HistoryEntry{}); got != "" {
		t.Errorf("got %q for a first grant", got)
	}
}

func TestDrainReport_FreeLockIsNoWarning(t *testing.T) {
	var out strings.Builder
	a := &app{}
	a.stdout = &out
	err := a.showDrain("n0", drainReport{Leases: []drainedLease{{Key: "order", lock: true}, {Key: "mailer"}}}, "")
	if err != nil || !strings.Contains(out.String(), "0 of 1 leases moved; WARNING: 1 lease has no owner") || !strings.Contains(out.String(), "1 lock ended") {
		t.Errorf("got %q, %v; want a warning about one lease", out.String(), err)
	}
}
