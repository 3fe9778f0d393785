package describe

import (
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
		if got := LongestDowntime(c.grants); got != c.want {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
	// An older node sends no downtime.
	if got := Downtime(wire.HistoryEntry{FormerToken: 1}); got != "unknown" {
		t.Errorf("got %q without a downtime, want unknown", got)
	}
	if got := Downtime(wire.HistoryEntry{}); got != "" {
		t.Errorf("got %q for a first grant", got)
	}
}

// A time on another day includes the date.
func TestFormatClockTime(t *testing.T) {
	now := time.Date(2026, 11, 30, 23, 30, 0, 0, time.FixedZone("", -3600)) // 00:30 of the next day
	for in, want := range map[time.Duration]string{
		time.Hour: "01:30:00Z", -time.Hour: "2026-11-30 23:30:00Z", 24 * time.Hour: "2026-12-02 00:30:00Z",
	} {
		if got := formatClockTime(now.Add(in), now); got != want {
			t.Errorf("in %v: %q, want %q", in, got, want)
		}
	}
}

func TestWorkerEnding_WithoutEvents(t *testing.T) {
	failed := []wire.Worker{{WorkerID: "w", ChangedAt: time.Unix(10, 0), Error: &wire.WorkerError{Message: "no database"}}}
	for endedAt, want := range map[int64]string{11: "failed: no database", 9: "ended: the worker stopped, failed or was deleted"} {
		ended, _, reason := workerEnding(wire.HistoryEntry{Key: "workers/w", EndedAt: time.Unix(endedAt, 0)}, nil, failed)
		if got := ended + ": " + reason; got != want {
			t.Errorf("a grant that ended at %d: got %q, want %q", endedAt, got, want)
		}
	}
}
