package fsm_test

import (
	"encoding/hex"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

func (l *testLog) waits(workload string) bool {
	return l.state.View().CrashSearch().Delays(fsm.WorkloadKey("g", workload))
}

// resumeSuspects ends the wait, as the leader does.
func (l *testLog) resumeSuspects() {
	l.t.Helper()
	l.done(&fsm.ResumeSuspects{Term: l.term, Revision: l.state.View().CrashSearch().Revision})
}

// waitLog lets w1 and w2 wait, but not w3.
func waitLog(t testing.TB) *testLog {
	l := newSearchLog(t, 16)
	l.die("a:w1,w2", "b:w1,w2,w3")
	return l
}

func TestSnapshot_GoldenV16Wait(t *testing.T) {
	golden(t, "snapshot/v16_wait.golden", []byte(hex.Dump(snapshotBytes(t, waitLog(t).state.View()))))
}

func TestCrashWait_WhenSuspectsWait(t *testing.T) {
	// A step is a death, the restart of a node, or a duration.
	for steps, want := range map[string]bool{
		"a:w1,w2":                           false,
		"a:w1,w2 a:w1,w2 a:w1,w2":           false,
		"a:w2 b:w1":                         false,
		"a:w1,w2 b:w1,w2":                   true,
		"a:w1,w2 5m b:w1,w2":                true,
		"a:w1,w2 a 900ms b:w1,w2":           true,
		"a:w1,w2 a 1s b:w1,w2":              false,
		"a:w1,w2 a 1s b:w1,w2 b 1s c:w1,w2": false,
		"a:w1,w2 a 1s b:w1,w2 c:w1,w2":      true,
		"a:w1,w2 b:w1,w2 a b 5m c:w1,w2":    true,
		"a:w1,w2 b:w1,w2 c:w3":              false,
		"a:w1,w2,s1 b:w1,w2,s1 c:s1":        false,
		"a:w1,w2 b:w1,w2 59s":               true,
		"a:w1,w2 b:w1,w2 1m":                false,
		"a:w1,w2 b:w1,w2 c:w1,w2 119s":      true,
		"a:w1,w2 b:w1,w2 c:w1,w2 2m":        false,
		"a:w1 b:w1 c:w1 1m a:w2 b:w2 c:w3":  true,
		"a:w1 b:w1 c:w1 1m a:w2 1m b:w2 1m": false,
	} {
		l := newSearchLog(t, 16)
		for step := range strings.FieldsSeq(steps) {
			if d, err := time.ParseDuration(step); err == nil {
				l.pass(d)
			} else if strings.Contains(step, ":") {
				l.die(step)
			} else {
				l.start(step, nil)
			}
		}
		if l.waits("w1") != want || l.state.View().CrashSearch().Waits() != want {
			t.Errorf("%s: waits is %t", steps, !want)
		}
	}
}

func TestCrashWait_AnExpiryIsATTLLate(t *testing.T) {
	for returned, want := range map[time.Duration]bool{10 * time.Second: true, 11 * time.Second: false} {
		l := newSearchLog(t, 16)
		l.die("a:w1")
		session := l.start("b", nil, "w1")
		l.start("a", nil)
		l.pass(returned)
		l.done(&fsm.ExpireSession{SessionId: session, Term: l.term})
		if l.waits("w1") != want {
			t.Errorf("%v after the first node has returned, waits is %t", returned, !want)
		}
	}
}

func TestCrashWait_HasALimit(t *testing.T) {
	l := newSearchLog(t, 16)
	for i := range 20 {
		l.die(fmt.Sprint("n", i, ":w1,w2"))
	}
	l.pass(6*time.Minute - time.Second)
	before := l.waits("w1")
	l.pass(time.Second)
	if !before || l.waits("w1") || l.state.View().CrashSearch() == nil {
		t.Error("after 20 deaths, the wait must end after 6 minutes, and the search must continue")
	}
}

func TestCrashWait_GrantsNoSuspect(t *testing.T) {
	l := waitLog(t)
	to := "i-" + l.start("c", nil, "w3")
	l.refused(&fsm.MoveWorkload{Group: "g", Workload: "w1", ToInstance: to}, fsm.ErrWrongState)
	revision := l.state.View().CrashSearch().Revision
	l.refused(&fsm.ResumeSuspects{Term: l.term + 1, Revision: revision}, fsm.ErrWrongState)
	l.refused(&fsm.ResumeSuspects{Term: l.term, Revision: revision - 1}, fsm.ErrWrongState)
	l.resumeSuspects()
	l.refused(&fsm.ResumeSuspects{Term: l.term, Revision: revision}, fsm.ErrWrongState)
	l.done(&fsm.MoveWorkload{Group: "g", Workload: "w1", ToInstance: to})
}

func TestCrashWait_SuccessorWaitsToo(t *testing.T) {
	l := newSearchLog(t, 16)
	l.die("a:w1")
	owner, successor := l.start("b", nil, "w1", "w2"), l.start("c", nil)
	for _, workload := range []string{"w1", "w2"} {
		l.done(&fsm.MoveWorkload{Group: "g", Workload: workload, ToInstance: "i-" + successor})
	}
	l.crash(owner)
	if suspect, other := l.workload("w1").Lease, l.workload("w2").Lease; suspect != nil || other == nil {
		t.Errorf("the suspect has the lease %+v, and the other workload %+v", suspect, other)
	}
}

func TestCrashWait_ResumeOfASuspectEndsIt(t *testing.T) {
	for workload, want := range map[string]bool{"w2": false, "w3": true} {
		l := waitLog(t)
		l.done(&fsm.SetPause{Group: "g", Workload: workload, By: "ann"})
		if l.waits("w1") != want {
			t.Errorf("after a resume of %s, waits is %t", workload, !want)
		}
	}
}

func TestCrashWait_FollowsTheLeadersExpiryOfAHold(t *testing.T) {
	l := holdLog(t)
	l.done(&fsm.SetPause{Group: "g", Workload: "w1", MarkedRevision: l.workload("w1").Pause.Revision, Term: l.term})
	l.expire()
}

func TestCrashWait_Limits(t *testing.T) {
	for op, version := range map[*fsm.ResumeSuspects]uint32{{Term: 1, Revision: 1}: 15, {Term: 1}: 16, {Revision: 1}: 16} {
		if fsm.Check(op, version) == nil {
			t.Errorf("%v is accepted at state version %d", op, version)
		}
	}
}
