package fsm_test

import (
	"encoding/hex"
	"testing"

	"github.com/miwnode/miwnode/fsm"
)

// runningLog is schedulesLog at the given state version, with an open run under the returned token.
func runningLog(t testing.TB, version uint32) (*testLog, uint64) {
	l := schedulesLog(t)
	l.done(&fsm.SetVersion{Version: version})
	held, now := l.done(&fsm.Acquire{Key: reportKey, SessionId: "scheduler"}).Token, l.stamp/second
	l.done(&fsm.ClaimSchedule{Name: "report", Token: held, Kind: claimKind("trigger"), Cursor: now, Due: now})
	return l, held
}

// interruptedLog has a run whose first two attempts were interrupted.
func interruptedLog(t testing.TB) *testLog {
	l, held := runningLog(t, 17)
	now := l.stamp / second
	l.done(&fsm.RecordJob{Key: reportKey, Token: held, Interrupted: true})
	l.done(&fsm.ClaimSchedule{Name: "report", Token: held, Kind: claimKind("retry"), Cursor: now, Due: now})
	l.done(&fsm.RecordJob{Key: reportKey, Token: held, Interrupted: true})
	l.done(&fsm.Release{Key: reportKey, SessionId: "scheduler", Token: held})
	return l
}

func TestSnapshot_GoldenV17Interrupted(t *testing.T) {
	v := reload(t, interruptedLog(t).state).View()
	golden(t, "snapshot/v17_interrupted.golden", []byte(hex.Dump(snapshotBytes(t, v))))
	j, _ := v.Job(reportKey)
	if r := j.Schedule.LostRun; r.Attempt != 2 || !r.Interrupted || r.Interruptions != 1 {
		t.Errorf("the lost run is %v", r)
	}
}

func TestSchedule_WhichLostRunsAreInterrupted(t *testing.T) {
	for name, tc := range map[string]struct {
		version uint32
		steps   []string
		want    bool
	}{
		"a drain":                      {17, []string{"drain", "release"}, true},
		"a kill during a drain":        {17, []string{"drain", "crash"}, true},
		"the holder says so":           {17, []string{"report", "release"}, true},
		"a crash":                      {17, []string{"crash"}, false},
		"a release":                    {17, []string{"release"}, false},
		"a drain that was called off":  {17, []string{"drain", "undrain", "crash"}, false},
		"a pause during a drain":       {17, []string{"drain", "pause", "release"}, false},
		"a revocation during a drain":  {17, []string{"drain", "revoke", "release"}, false},
		"a pause before the holder's":  {17, []string{"pause", "report", "release"}, false},
		"a drain beside an older node": {16, []string{"drain", "release"}, false},
	} {
		t.Run(name, func(t *testing.T) {
			l, held := runningLog(t, tc.version)
			holder, _ := l.state.View().Session("scheduler")
			ops := map[string]fsm.Op{
				"drain":   &fsm.MarkInstance{InstanceId: holder.InstanceID, Mark: fsm.MarkDrain},
				"undrain": &fsm.MarkInstance{InstanceId: holder.InstanceID, Mark: fsm.MarkUndrain},
				"pause":   &fsm.SetPause{Group: fsm.SchedulesGroup, Workload: "report", Paused: true},
				"revoke":  &fsm.Revoke{Key: reportKey, Token: held},
				"report":  &fsm.RecordJob{Key: reportKey, Token: held, Interrupted: true},
				"release": &fsm.Release{Key: reportKey, SessionId: "scheduler", Token: held},
				"crash":   &fsm.CloseSession{SessionId: "scheduler", Reason: fsm.CloseCrashed},
			}
			before := l.state.View()
			hash := before.Hash()
			for _, step := range tc.steps {
				l.done(ops[step])
			}
			j, _ := l.state.View().Job(reportKey)
			if r := j.Schedule.LostRun; r == nil || r.Interrupted != tc.want || j.Schedule.Lost != 2 {
				t.Errorf("the schedule is %v", j.Schedule)
			}
			if before.Hash() != hash {
				t.Error("an earlier view changed")
			}
		})
	}
}

func TestSchedule_OnlyAnOpenRunIsInterrupted(t *testing.T) {
	l, held := runningLog(t, 16)
	report := &fsm.RecordJob{Key: reportKey, Token: held, Interrupted: true}
	l.refused(report, fsm.ErrWrongState)
	l.done(&fsm.SetVersion{Version: 17})
	l.refused(&fsm.RecordJob{Key: "other", LeaseKey: reportKey, Token: held, Interrupted: true}, fsm.ErrWrongState)
	l.refused(&fsm.RecordJob{Key: reportKey, Interrupted: true}, fsm.ErrWrongState)
	l.refused(&fsm.RecordJob{Key: reportKey, Token: held - 1, Interrupted: true}, fsm.ErrStaleToken)
	l.done(report)
	l.refused(report, fsm.ErrWrongState)
}
