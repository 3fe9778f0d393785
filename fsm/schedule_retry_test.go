package fsm_test

import (
	"encoding/hex"
	"fmt"
	"testing"

	"github.com/miwnode/miwnode/fsm"
)

// retryLog is schedulesLog at state version 15, with a pending second retry and a pending repeat.
func retryLog(t testing.TB) *testLog {
	l := schedulesLog(t)
	l.done(&fsm.SetVersion{Version: 15})
	held, now := l.done(&fsm.Acquire{Key: reportKey, SessionId: "scheduler"}).Token, l.stamp/second
	for _, kind := range []string{"trigger", "retry"} {
		l.done(&fsm.ClaimSchedule{Name: "report", Token: held, Kind: claimKind(kind), Cursor: now, Due: now})
		l.done(&fsm.RecordJob{Key: reportKey, Token: held, Outcome: fsm.OutcomeFailed, RetryAfterMs: 10_000})
	}
	l.done(&fsm.TriggerSchedule{Name: "report", Due: now - 1})
	l.done(&fsm.Release{Key: reportKey, SessionId: "scheduler", Token: held})
	return l
}

func TestSnapshot_GoldenV15Retry(t *testing.T) {
	golden(t, "snapshot/v15_retry.golden", []byte(hex.Dump(snapshotBytes(t, reload(t, retryLog(t).state).View()))))
}

// zoneLog is retryLog at state version 16, after two changes of the schedule's zone.
func zoneLog(t testing.TB) *testLog {
	l := retryLog(t)
	l.done(&fsm.SetVersion{Version: 16})
	held := l.done(&fsm.Acquire{Key: reportKey, SessionId: "scheduler"}).Token
	for _, zone := range []string{"Asia/Tokyo", "America/Lima"} {
		l.done(&fsm.DefineSchedule{Name: "report", Token: held, Expression: "@daily", Zone: zone, Since: 1})
	}
	l.done(&fsm.Release{Key: reportKey, SessionId: "scheduler", Token: held})
	return l
}

func TestSnapshot_GoldenV16Zone(t *testing.T) {
	golden(t, "snapshot/v16_zone.golden", []byte(hex.Dump(snapshotBytes(t, reload(t, zoneLog(t).state).View()))))
}

func TestSchedule_RunsKeepTheirZone(t *testing.T) {
	before, _ := retryLog(t).state.View().Job(reportKey)
	j, _ := reload(t, zoneLog(t).state).View().Job(reportKey)
	if got := j.Schedule.FailedRun.Zone; got != before.Schedule.Zone {
		t.Errorf("the pending retry has the zone %q, want %q", got, before.Schedule.Zone)
	}
	for run := range j.Recent() {
		if run.Scheduled.Zone != before.Schedule.Zone {
			t.Errorf("a run has the zone %q, want %q", run.Scheduled.Zone, before.Schedule.Zone)
		}
	}
}

func TestRecover_KeepsRetryAndDropsRepeat(t *testing.T) {
	l := retryLog(t)
	if err := l.state.Recover(l.index+1, fsm.Recovery{ClusterID: "c2", NodeID: "n1", Stamp: l.stamp}); err != nil {
		t.Fatal(err)
	}
	j, _ := l.state.View().Job(reportKey)
	if st := j.Schedule; st.FailedRun.GetAttempt() != 2 || st.RetryAt != l.stamp+10*second || st.TriggeredDue != 0 {
		t.Errorf("the schedule is %v", st)
	}
}

// No instance declares a schedule while all of them restart.
func TestSchedule_NotEvictedWithPendingRetry(t *testing.T) {
	l := retryLog(t)
	l.done(&fsm.LeaveGroup{Group: fsm.SchedulesGroup, SessionId: "scheduler"})
	for i := range fsm.MaxJobs {
		l.done(&fsm.RecordJob{Key: fmt.Sprint("job", i)})
	}
	if _, ok := l.state.View().Job(reportKey); !ok {
		t.Error("the schedule was evicted")
	}
}

// A retry or repeat that is refused must not end the upgrade delay.
func TestRefusal_Schedules(t *testing.T) {
	l := schedulesLog(t)
	l.done(&fsm.SetVersion{Version: 14})
	held, now := l.done(&fsm.Acquire{Key: reportKey, SessionId: "scheduler"}).Token, l.stamp/second
	l.done(&fsm.ClaimSchedule{Name: "report", Token: held, Kind: claimKind("trigger"), Cursor: now, Due: now})
	retry := func(key string, token uint64) fsm.Op {
		return &fsm.RecordJob{Key: key, LeaseKey: reportKey, Token: token, Outcome: fsm.OutcomeFailed, RetryAfterMs: 1}
	}
	v := l.state.View()
	hash := v.Hash()
	for op, want := range map[fsm.Op]fsm.Code{
		retry(reportKey, held):                             0,
		retry(reportKey, held-1):                           fsm.CodeStaleToken,
		retry("other", held):                               fsm.CodeWrongState,
		&fsm.TriggerSchedule{Name: "report", Due: now - 1}: 0,
		&fsm.TriggerSchedule{Name: "report", Due: now + 1}: fsm.CodeWrongState,
		&fsm.TriggerSchedule{Name: "other", Due: now - 1}:  fsm.CodeNotFound,
	} {
		if got := fsm.Code(v.Refusal(fsm.NewCommand(op)).GetCode()); got != want {
			t.Errorf("%v: got %v, want %v", op, got, want)
		}
	}
	if v.Hash() != hash {
		t.Error("the view has changed")
	}
}
