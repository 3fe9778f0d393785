package fsm_test

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
)

// scheduleEpoch is the first timestamp of a test log, in seconds. Transcripts count from it.
const scheduleEpoch = 1_700_000_000

func claimKind(name string) fsmpb.ClaimKind {
	return fsmpb.ClaimKind(fsmpb.ClaimKind_value["CLAIM_KIND_"+strings.ToUpper(name)])
}

func parseScheduleOp(w words, verb string) fsm.Op {
	p := w.pairs
	at := func(name string) int64 { return scheduleEpoch + w.ms(name)/1000 }
	switch verb {
	case "define":
		return &fsm.DefineSchedule{Name: p["w"], Token: w.token(), Expression: p["expression"], Zone: "UTC", Since: at("since")}
	case "delete-schedule":
		return &fsm.DeleteSchedule{Name: p["w"], By: p["by"]}
	case "trigger":
		op := &fsm.TriggerSchedule{Name: p["w"], By: p["by"]}
		if p["due"] != "" {
			op.Due = at("due")
		}
		return op
	}
	op := &fsm.ClaimSchedule{Name: p["w"], Token: w.token(), Kind: claimKind(p["kind"]), Cursor: at("cursor"), Due: at("due"), Reason: p["reason"]}
	if op.Skipped = w.number("skipped", 0); op.Skipped != 0 {
		op.FirstSkipped = at("first")
	}
	return op
}

func showSchedule(st *fsm.ScheduleState, out *strings.Builder) {
	if st != nil {
		fmt.Fprintf(out, "      schedule %s cursor=%ds succeeded=%d failed=%d lost=%d skipped=%d triggered=%v\n",
			st.Expression, st.Cursor-scheduleEpoch, st.Succeeded, st.Failed, st.Lost, st.Skipped, st.TriggeredAt != 0)
	}
	if st.GetFailedRun() != nil {
		fmt.Fprintf(out, "      retry at=%ds after%s failures=%d\n", st.RetryAt/second-scheduleEpoch, scheduledText(st.FailedRun), st.FailedRun.Failures)
	}
}

func scheduledText(r *fsm.ScheduledRun) string {
	switch {
	case r == nil:
		return ""
	case r.Skipped != 0:
		return fmt.Sprintf(" %d times from %ds to %ds", r.Skipped, r.FirstSkipped-scheduleEpoch, r.Due-scheduleEpoch)
	}
	return fmt.Sprintf(" due=%ds attempt=%d manual=%v", r.Due-scheduleEpoch, r.Attempt, r.Manual)
}

const reportKey = fsm.SchedulesGroup + "/report"

// schedulesLog is richLog at state version 8 with the schedule "report", in which every field
// is set. The session "scheduler" declares it.
func schedulesLog(t testing.TB) *testLog {
	l := richLog(t)
	l.done(&fsm.SetVersion{Version: 8})
	addHolds(l)
	l.open("scheduler")
	hash, puts, _ := fsm.NewCatalog(specsOf("report"))
	l.done(puts[0])
	l.done(&fsm.JoinGroup{Group: fsm.SchedulesGroup, SessionId: "scheduler", CatalogHash: hash, Embedded: true, Settings: &fsm.GroupSettings{}})
	held := l.done(&fsm.Acquire{Key: reportKey, SessionId: "scheduler"}).Token
	cursor := l.stamp / second
	l.done(&fsm.DefineSchedule{Name: "report", Token: held, Expression: "* * * * * *", Zone: "Europe/Berlin", Since: cursor})
	l.stamp += 10 * second
	l.done(&fsm.ClaimSchedule{Name: "report", Token: held, Kind: claimKind("skip"), Cursor: cursor, FirstSkipped: cursor + 1, Due: cursor + 8, Skipped: 8, Reason: "missed"})
	cursor += 8
	for _, outcome := range []string{fsm.OutcomeSucceeded, fsm.OutcomeFailed} {
		l.done(&fsm.ClaimSchedule{Name: "report", Token: held, Kind: claimKind("due"), Cursor: cursor, Due: cursor + 1})
		l.done(&fsm.RecordJob{Key: reportKey, Token: held, Outcome: outcome})
		cursor++
	}
	l.done(&fsm.TriggerSchedule{Name: "report", By: "ann"})
	l.done(&fsm.ClaimSchedule{Name: "report", Token: held, Kind: claimKind("trigger"), Cursor: cursor, Due: l.stamp / second})
	l.done(&fsm.Release{Key: reportKey, SessionId: "scheduler", Token: held})
	l.done(&fsm.SetPause{Group: fsm.SchedulesGroup, Workload: "report", Paused: true})
	l.done(&fsm.SetPause{Group: fsm.SchedulesGroup, Workload: "report"})
	l.done(&fsm.TriggerSchedule{Name: "report", By: "bob"})
	return l
}

func TestSnapshot_GoldenV8(t *testing.T) {
	v := schedulesLog(t).state.View()
	golden(t, "snapshot/v8.golden", []byte(hex.Dump(snapshotBytes(t, v))))
	want, _ := v.Job(reportKey)
	for file, data := range dumps(t, "testdata/snapshot/v8.golden") {
		s, err := fsm.ReadSnapshot(bytes.NewReader(data))
		if err != nil {
			t.Fatalf("%s: %v", file, err)
		}
		if got, ok := s.View().Job(reportKey); !ok || !proto.Equal(got.Schedule, want.Schedule) || got.Total != 3 {
			t.Errorf("the job is %+v, want %+v", got, want)
		}
	}
}

// A backup may be older than the last runs, so a recovered cluster must not catch up.
func TestRecover_SkipsDueTimes(t *testing.T) {
	l := schedulesLog(t)
	before := l.state.View()
	hash := before.Hash()
	l.stamp += 3600 * second
	if err := l.state.Recover(l.index+1, fsm.Recovery{ClusterID: "c2", NodeID: "n1", Stamp: l.stamp}); err != nil {
		t.Fatal(err)
	}
	if j, _ := l.state.View().Job(reportKey); j.Schedule.SkipThrough != l.stamp/second || j.Schedule.SkipAfter != 0 || j.Schedule.LostRun == nil || j.Schedule.TriggeredAt != 0 {
		t.Errorf("the schedule is %v", j.Schedule)
	}
	if before.Hash() != hash {
		t.Error("an earlier view changed")
	}
}

func TestSchedule_EvictedOnlyWhenUndeclared(t *testing.T) {
	l := schedulesLog(t)
	for i := range fsm.MaxJobs {
		l.done(&fsm.RecordJob{Key: fmt.Sprint("job", i)})
	}
	if _, ok := l.state.View().Job(reportKey); !ok {
		t.Fatal("a declared schedule was evicted")
	}
	l.done(&fsm.LeaveGroup{Group: fsm.SchedulesGroup, SessionId: "scheduler"})
	l.done(&fsm.RecordJob{Key: "another"})
	if _, ok := l.state.View().Job(reportKey); ok {
		t.Error("the oldest record, an undeclared schedule, was kept")
	}
}

func TestSchedule_Limits(t *testing.T) {
	skip := func(first, last int64, n uint64, reason string) fsm.Op {
		return &fsm.ClaimSchedule{Name: "r", Token: 1, Kind: claimKind("skip"), Cursor: 10, FirstSkipped: first, Due: last, Skipped: n, Reason: reason}
	}
	for want, op := range map[string]fsm.Op{
		"name":                   &fsm.TriggerSchedule{},
		"token":                  &fsm.DefineSchedule{Name: "r"},
		"expression":             &fsm.DefineSchedule{Name: "r", Token: 1, Expression: strings.Repeat("1,", 201)},
		"zone":                   &fsm.DefineSchedule{Name: "r", Token: 1, Expression: "@daily"},
		"since":                  &fsm.DefineSchedule{Name: "r", Token: 1, Expression: "@daily", Zone: "UTC", Since: 1 << 40},
		"cursor":                 &fsm.ClaimSchedule{Name: "r", Token: 1, Cursor: -1},
		"kind must be d":         &fsm.ClaimSchedule{Name: "r", Token: 1, Cursor: 10, Due: 11, Kind: 5},
		"kind must be sk":        &fsm.ClaimSchedule{Name: "r", Token: 1, Cursor: 10, Due: 11, Kind: claimKind("due"), Skipped: 1},
		"due must":               &fsm.ClaimSchedule{Name: "r", Token: 1, Cursor: 10, Due: 10, Kind: claimKind("due")},
		"due is -1":              &fsm.TriggerSchedule{Name: "r", Due: -1},
		"interrupted is allowed": &fsm.RecordJob{Key: reportKey, Token: 1, Outcome: "failed", Interrupted: true},
		"retry_after is allowed": &fsm.RecordJob{Key: reportKey, Token: 1, Outcome: "succeeded", RetryAfterMs: 1},
		"retry_after is -1ms":    &fsm.RecordJob{Key: reportKey, Token: 1, Outcome: "failed", RetryAfterMs: -1},
		"retry_after is 8808h":   &fsm.RecordJob{Key: reportKey, Token: 1, Outcome: "failed", RetryAfterMs: 367 * 86_400_000},
		"first_skipped":          skip(10, 12, 2, "missed"),
		"skipped must":           skip(11, 12, 3, "missed"),
		"reason":                 skip(11, 12, 2, ""),
	} {
		if err := fsm.Check(op, fsm.Version); !isErr(err, fsm.ErrInvalidArgument) || !strings.Contains(err.Error(), ": "+want) {
			t.Errorf("%v: got %v, want an error about %q", op, err, want)
		}
	}
}

func TestSchedule_ManyPauses(t *testing.T) {
	for version, want := range map[uint32]int{9: 599, 10: 300} {
		l := schedulesLog(t)
		l.done(&fsm.SetVersion{Version: version})
		begin := l.stamp / second
		for i := range 600 {
			l.stamp += second
			l.done(&fsm.SetPause{Group: fsm.SchedulesGroup, Workload: "report", Paused: i%2 == 0})
		}
		restored, err := fsm.ReadSnapshot(bytes.NewReader(snapshotBytes(t, l.state.View())))
		if err != nil {
			t.Fatal(err)
		}
		job, _ := restored.View().Job(reportKey)
		skipped := 0
		for due := begin; due < begin+700; due++ {
			if reason, _ := fsm.SkipAt(job.Schedule, due); reason != "" {
				skipped++
			}
		}
		if skipped != want {
			t.Errorf("state version %d skips %d times, want %d", version, skipped, want)
		}
		held := l.done(&fsm.Acquire{Key: reportKey, SessionId: "scheduler"}).Token
		l.refused(&fsm.ClaimSchedule{Name: "report", Token: held, Kind: claimKind("due"), Cursor: begin, Due: begin + 2}, fsm.ErrWrongState)
	}
}

// Triggers within one millisecond of a whole second have different due times, which a retry keeps.
func TestSchedule_TriggerTimes(t *testing.T) {
	for version, want := range map[uint32]string{9: "[0 0 0 0]", 10: "[1 2 3 3]"} {
		l := schedulesLog(t)
		l.done(&fsm.SetVersion{Version: version})
		now := l.stamp / second
		var got []uint32
		for _, kind := range []string{"trigger", "trigger", "trigger", "retry"} {
			l.done(&fsm.TriggerSchedule{Name: "report"})
			held := l.done(&fsm.Acquire{Key: reportKey, SessionId: "scheduler"}).Token
			l.done(&fsm.ClaimSchedule{Name: "report", Token: held, Kind: claimKind(kind), Cursor: now, Due: now})
			l.done(&fsm.Release{Key: reportKey, SessionId: "scheduler", Token: held})
			job, _ := l.state.View().Job(reportKey)
			got = append(got, job.Schedule.LostRun.DueMs)
		}
		if fmt.Sprint(got) != want {
			t.Errorf("at state version %d the milliseconds are %v, want %s", version, got, want)
		}
	}
}
