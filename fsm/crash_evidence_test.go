package fsm_test

import (
	"encoding/hex"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// panicked restarts a node whose last process has ended with a panic of the work with the given lease key.
func (l *testLog) panicked(node, key string, labels map[string]string) {
	l.t.Helper()
	open := openNode(fmt.Sprint(node, l.index))
	open.NodeId, open.Boot, open.PanickedKey, open.Labels = node, l.index, key, fsm.LabelsOf(labels)
	l.done(open)
	l.state = reload(l.t, l.state)
}

// play applies steps such as "a:w1,w2", a death; "a!w1", the report of a panic; and "1m", a pause.
func (l *testLog) play(steps string) {
	l.t.Helper()
	for step := range strings.FieldsSeq(steps) {
		if d, err := time.ParseDuration(step); err == nil {
			l.pass(d)
		} else if node, key, ok := strings.Cut(step, "!"); !ok {
			l.die(step)
		} else if strings.HasPrefix(key, "s") {
			l.panicked(node, key, nil)
		} else {
			l.panicked(node, fsm.WorkloadKey("g", key), nil)
		}
	}
}

// evidenceLog has a failure of w2, and one panic of w1.
func evidenceLog(t testing.TB) *testLog {
	l := newSearchLog(t, 17)
	session := l.start("b", nil, "w2")
	l.done(&fsm.Release{Key: "g/w2", SessionId: session, Token: l.workload("w2").Lease.Token, Failure: "no disk"})
	l.play("a:w1,w3 a!w1")
	return l
}

func TestSnapshot_GoldenV17Evidence(t *testing.T) {
	golden(t, "snapshot/v17_evidence.golden", []byte(hex.Dump(snapshotBytes(t, evidenceLog(t).state.View()))))
}

func TestCrashEvidence_WhatIsHeld(t *testing.T) {
	for _, c := range []struct {
		name, steps string
		want        time.Duration
	}{
		{"two panics", "a:w1,w2 a!w1 b:w1,w2 b!w1", time.Minute},
		{"on one node", "a:w1,w2 a!w1 a:w1,w2 a!w1", time.Minute},
		{"reported late", "a:w1,w2 b:w1,w2 5m b!w1 a!w1", time.Minute},
		{"between unrelated deaths", "a:w1 a!w1 c:w3 c:w2 c:w3 c:w2 b:w1 b!w1", time.Minute},
		{"between panics of others", "a!w1 a!w2 a!s1 b!w1", time.Minute},
		{"one panic", "a:w1,w2 a!w1 b:w1,w2", 0},
		{"one panic, and elimination", "a:w1,w2 a!w1 b:w1,w2 c:w1,w2 a:w1,w2 b:w1,w2", time.Minute},
		{"ten minutes apart", "a:w1 a!w1 10m b:w1 b!w1", 0},
		{"a singleton's panic clears the workloads", "a:w1,s1 a!s1 b:w1,s1 b!s1 c:w1,s1 a:w1,s1", 0},
		{"a late report starts no second hold", "a!w1 b!w1 1m c!w1", 0},
		{"the next death does", "a!w1 b!w1 1m 1m b:w1,w2", 4 * time.Minute},
		{"four deaths alone", "a:w1 b:w1 c:w1 a:w1", 0},
		{"five deaths alone", "a:w1 b:w1 c:w1 a:w1 b:w1", time.Minute},
		{"five deaths, two of them alone", "a:w1,w2 b:w1,w2 c:w1,w2 a:w1 b:w1", 0},
		{"nine deaths, two of them alone", strings.Repeat("c:w1,w2 ", 7) + "a:w1 b:w1", time.Minute},
		{"a faulty node", strings.Repeat("a:w1 ", 12), 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			l := newSearchLog(t, 17)
			l.play(c.steps)
			l.wantHold(c.want, "at the end")
		})
	}
}

func TestCrashEvidence_IsIgnoredIfHoldsAreOff(t *testing.T) {
	l := newSearchLog(t, 17)
	for range 3 {
		l.panicked("a", "g/w1", map[string]string{fsm.CrashHoldLabel: "off"})
	}
	l.wantHold(0, "after three panics")
}

func TestCrashEvidence_HoldOutlastsTheNewsOfItsLastDeath(t *testing.T) {
	l := newSearchLog(t, 17)
	session := l.start("c", nil, "w1")
	l.play("a!w1 b!w1")
	l.crash(session)
	l.wantHold(time.Minute, "after the death of its last owner")
}

func TestCrashEvidence_TwoStallsConfirm(t *testing.T) {
	l := newSearchLog(t, 17)
	for _, want := range []time.Duration{0, time.Minute} {
		session := l.start("a", nil, "w1", "w2", "w3")
		l.done(&fsm.RecordStuck{Key: "g/w1", Token: l.workload("w1").Lease.Token, SessionId: session, Detail: "stalled: no heartbeat for 2s"})
		l.crash(session)
		l.wantHold(want, "after an exit")
	}
}

func TestCrashSearch_ConfirmsOnlyWhatCanMove(t *testing.T) {
	l := newSearchLog(t, 17)
	l.done(&fsm.PutGroup{Group: "g", CatalogHash: l.catalog("w1"), Settings: &fsm.GroupSettings{Assigner: fsm.AssignPrimary}})
	l.play("a:w1 b:w1 c:w1 a:w1 b:w1 c:w1")
	l.wantHold(0, "with the assigner primary")
	l.play("a!w1 b!w1")
	l.wantHold(time.Minute, "with evidence")
	l.play("1m 6m a:w1")
	l.wantHold(4*time.Minute, "after the retry")

	l = newSearchLog(t, 17)
	for _, node := range []string{"a", "b", "c", "a", "b", "c"} {
		session := l.start(node, nil)
		l.done(&fsm.SetPin{Group: "g", Workload: "w1", InstanceId: "i-" + session})
		l.done(&fsm.MoveWorkload{Group: "g", Workload: "w1", ToInstance: "i-" + session})
		l.crash(session)
	}
	l.wantHold(0, "with a pin")
}

func TestCrashHold_SkipsNoDueTime(t *testing.T) {
	for _, c := range []struct {
		version uint32
		pauses  []string // their authors, a minute apart
		want    string   // for a time within each minute
	}{
		{17, []string{fsm.ByCrashHold}, "[run]"},
		{17, []string{"ann"}, "[skip]"},
		{17, []string{fsm.ByCrashHold, "ann"}, "[run skip]"},
		{16, []string{fsm.ByCrashHold}, "[skip]"},
	} {
		l, _ := runningLog(t, c.version)
		var times []int64
		for _, by := range c.pauses {
			l.done(&fsm.SetPause{Group: fsm.SchedulesGroup, Workload: "report", Paused: true, By: by})
			times = append(times, l.stamp/second+30)
			l.pass(time.Minute)
		}
		l.done(&fsm.SetPause{Group: fsm.SchedulesGroup, Workload: "report"})
		job, _ := l.state.View().Job(reportKey)
		var got []string
		for _, due := range times {
			reason, _ := fsm.SkipAt(job.Schedule, due)
			got = append(got, map[bool]string{true: "run", false: "skip"}[reason == ""])
		}
		if fmt.Sprint(got) != c.want {
			t.Errorf("state version %d, pauses by %v: got %v, want %s", c.version, c.pauses, got, c.want)
		}
	}
}

func TestCrashSearch_IgnoresWorkThatNeverStarted(t *testing.T) {
	for age, want := range map[time.Duration]time.Duration{7 * time.Second: 0, 8 * time.Second: time.Minute} {
		l := newSearchLog(t, 17)
		for _, node := range []string{"a", "b", "c", "a", "b"} {
			session := l.start(node, nil, "w1")
			l.pass(age)
			l.done(&fsm.ExpireSession{SessionId: session, Term: l.term})
		}
		l.wantHold(want, fmt.Sprint("granted ", age, " before each expiry"))
	}
}

func TestCrashSearch_OnlyACulpritWaits(t *testing.T) {
	l := newSearchLog(t, 17)
	for _, death := range []string{"a:w1,w2", "b:w1,w2", "c:w1", "a:w1"} {
		if l.die(death); l.waits("w1") {
			t.Fatalf("a suspect waits after %s", death)
		}
	}
	if l.play("b:w1 1m"); !l.waits("w1") {
		t.Error("the culprit does not wait after its hold")
	}
}

func TestFailure_KnowsItsVersion(t *testing.T) {
	for stateVersion, want := range map[uint32]bool{16: false, 17: true} {
		l := newSearchLog(t, stateVersion)
		failing := l.start("a", nil, "w1")
		l.done(&fsm.Release{Key: "g/w1", SessionId: failing, Token: l.workload("w1").Lease.Token, Failure: "no disk"})
		sameID, otherID := l.start("b", nil), l.start("c", map[string]string{"version": "2"})
		l.state = reload(t, l.state)
		same, _ := l.state.View().Session(sameID)
		other, _ := l.state.View().Session(otherID)
		if f := l.workload("w1").Failure; f.OtherVersion(same) || f.OtherVersion(other) != want {
			t.Errorf("state version %d: got %t and %t", stateVersion, f.OtherVersion(same), f.OtherVersion(other))
		}
	}
}
