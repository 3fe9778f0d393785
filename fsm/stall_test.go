package fsm_test

import (
	"strings"
	"testing"

	"github.com/miwnode/miwnode/fsm"
)

// A stall counts as one failure, even if the process exits without releasing the lease.
func TestRecordStuck_Stall(t *testing.T) {
	crash := &fsm.CloseSession{SessionId: "node", Reason: fsm.CloseCrashed}
	for _, c := range []struct {
		name    string
		version uint32
		end     fsm.Op
		want    []string
	}{
		{"crash", 10, crash, []string{"stalled: no heartbeat for 2s"}},
		{"release", 10, &fsm.Release{Key: "k", SessionId: "node", Token: token(1), Failure: "canceled"}, []string{"canceled"}},
		{"older version", 9, crash, nil},
	} {
		l := newLogAt(t, c.version)
		l.done(&fsm.Acquire{Key: "k", SessionId: "node"})
		for _, detail := range []string{"goroutine 1", "stalled: no heartbeat for 2s\ngoroutine 1", "goroutine 2"} {
			l.done(&fsm.RecordStuck{Key: "k", SessionId: "node", Token: token(1), Detail: detail})
		}
		l.done(c.end)
		var failures []string
		for _, e := range l.last.Events {
			if e.Type == fsm.EventWorkloadFailed {
				failures = append(failures, e.Note.Reason)
			}
		}
		equalLines(t, c.name, failures, c.want)
		if got := l.state.View().History(fsm.HistoryQuery{})[0].Note.Reason; got != strings.Join(c.want, "") {
			t.Errorf("%s: the history has the reason %q", c.name, got)
		}
	}
}

func TestRelease_FailureInHistory(t *testing.T) {
	for version, want := range map[uint32]string{9: "", 10: "panic"} {
		l := newLogAt(t, version)
		l.done(&fsm.Acquire{Key: "k", SessionId: "node"})
		l.done(&fsm.Release{Key: "k", SessionId: "node", Token: token(1), Failure: "panic"})
		if got := reload(t, l.state).View().History(fsm.HistoryQuery{})[0].Note.Reason; got != want {
			t.Errorf("version %d: got the reason %q, want %q", version, got, want)
		}
	}
}
