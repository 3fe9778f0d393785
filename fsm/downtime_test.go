package fsm_test

import (
	"bytes"
	"encoding/hex"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
)

func at(seconds int64) *fsmpb.Instant {
	return &fsmpb.Instant{Clock: 1, Ns: seconds * second, Wall: (1_700_000_000 + seconds) * second}
}

func recordRuns(key string, token uint64, times *fsmpb.RunTimes) *fsm.RecordRuns {
	return &fsm.RecordRuns{Grants: []*fsmpb.GrantRuns{{Key: key, Token: token, Times: times}}}
}

// runTimesLog sets every field that state version 7 added to snapshots.
func runTimesLog(t testing.TB) *testLog {
	l := richLog(t)
	l.done(&fsm.SetVersion{Version: 7})
	l.done(recordRuns("k2", token(2), &fsmpb.RunTimes{Started: at(1), Stopped: at(2), Bound: true}))
	l.done(recordRuns("k2", token(3), &fsmpb.RunTimes{Started: at(21), Assumed: true}))
	return l
}

func TestSnapshot_GoldenV7(t *testing.T) {
	golden(t, "snapshot/v7.golden", []byte(hex.Dump(snapshotBytes(t, runTimesLog(t).state.View()))))
	for file, data := range dumps(t, "testdata/snapshot/v7.golden") {
		s, err := fsm.ReadSnapshot(bytes.NewReader(data))
		if err != nil {
			t.Fatalf("%s: %v", file, err)
		}
		if e := s.View().History(fsm.HistoryQuery{Key: "k2"})[1]; e.Downtime != 20*time.Second || e.DowntimeKind != fsm.DowntimeAtMost {
			t.Errorf("downtime %v %v, want a bound of 20s", e.DowntimeKind, e.Downtime)
		}
	}
}

// Times are added to past grants in place, which must not show in a View that was taken before.
func TestRecordRuns_LeavesEarlierViewsAlone(t *testing.T) {
	l := newTestLog(t)
	l.done(&fsm.SetVersion{Version: 7})
	l.open("a")
	op := &fsm.RecordRuns{}
	for i := range int64(600) { // several chunks of the ledger
		r := l.done(&fsm.Acquire{Key: "k", SessionId: "a"})
		l.done(&fsm.Release{Key: "k", SessionId: "a", Token: r.Token})
		op.Grants = append(op.Grants, recordRuns("k", r.Token, &fsmpb.RunTimes{Started: at(3 * i), Stopped: at(3*i + 1)}).Grants...)
	}
	before := l.state.View()
	hash := before.Hash()
	l.done(op)
	if before.Hash() != hash {
		t.Error("the earlier View has changed")
	}
	for _, e := range l.state.View().History(fsm.HistoryQuery{})[1:] {
		if e.Downtime != 2*time.Second || e.DowntimeKind != fsm.DowntimeMeasured {
			t.Fatalf("token %d: downtime %v %v, want 2s measured", e.Token, e.DowntimeKind, e.Downtime)
		}
	}
}

func TestRecordRuns_Limits(t *testing.T) {
	good := &fsmpb.RunTimes{Started: at(1)}
	largest := recordRuns(strings.Repeat("k", fsm.MaxKeyBytes), 1<<53, &fsmpb.RunTimes{Started: at(-1), Stopped: at(-1), Bound: true, Assumed: true})
	largest.Grants = slices.Repeat(largest.Grants, fsm.MaxRecordedGrants)
	if err := fsm.CheckCommand(fsm.NewCommand(largest), 7); err != nil {
		t.Errorf("the largest command: %v", err)
	}
	for want, op := range map[string]*fsm.RecordRuns{
		"grants has 0 entries":    {},
		"grants has 1025 entries": {Grants: append(largest.Grants, largest.Grants[0])},
		"key must not be empty":   recordRuns("", 1, good),
		"token must not be 0":     recordRuns("k", 0, good),
		"a start or a stop":       recordRuns("k", 1, nil),
		"clock must not be 0":     recordRuns("k", 1, &fsmpb.RunTimes{Stopped: &fsmpb.Instant{Ns: 1}}),
	} {
		if err := fsm.Check(op, 7); !errors.Is(err, fsm.ErrInvalidArgument) || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func BenchmarkRecordRuns_Decode(b *testing.B) {
	op := &fsm.RecordRuns{}
	for token := range uint64(fsm.MaxRecordedGrants) {
		op.Grants = append(op.Grants, &fsmpb.GrantRuns{Key: "jobs/report", Token: token + 1, Times: &fsmpb.RunTimes{Started: at(1), Stopped: at(2)}})
	}
	data, err := fsm.EncodeBatch(wireBatch(op))
	if err != nil {
		b.Fatal(err)
	}
	b.ReportAllocs()
	for b.Loop() {
		if _, err := fsm.DecodeBatch(data); err != nil {
			b.Fatal(err)
		}
	}
}
