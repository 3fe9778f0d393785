//go:build linux

package guard

import (
	"log/slog"
	"strings"
	"testing"
	"time"
)

// A guard's log record keeps its original timestamp. A stopped node reads it only when it
// resumes, and the later time would suggest that two owners overlapped.
func TestGuard_LogRecordsKeepTheirTime(t *testing.T) {
	var out strings.Builder
	g := &Guard{cfg: Config{Logger: slog.New(slog.NewTextHandler(&out, nil)).With("node", "n1")}}
	frame, err := appendFrame(nil, message{Note: &logMessage{
		At: time.Date(2026, 11, 30, 9, 8, 7, 0, time.UTC), Level: slog.LevelWarn, Text: "told to stop", Attrs: []string{"key", "k"},
	}})
	if err != nil {
		t.Fatal(err)
	}
	m, _, _, err := cutFrame(frame)
	if err != nil {
		t.Fatal(err)
	}
	g.logFromGuard(m.Note, 7)
	g.logFromGuard(&logMessage{Level: slog.LevelDebug, Text: "too little"}, 7)
	const want = `time=2026-11-30T09:08:07.000Z level=WARN msg="guard: told to stop" node=n1 guard_pid=7 key=k` + "\n"
	if out.String() != want {
		t.Errorf("got %q, want %q", out.String(), want)
	}
}
