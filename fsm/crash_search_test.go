package fsm_test

import (
	"encoding/hex"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

func newSearchLog(t testing.TB, version uint32) *testLog {
	l := newTestLog(t)
	l.done(&fsm.SetVersion{Version: version})
	l.put("w1", "w2", "w3")
	return l
}

// start opens a session of a node that runs version 1 of the application, and grants it the given
// workloads. A key that begins with "s" is a singleton's.
func (l *testLog) start(node string, labels map[string]string, keys ...string) (session string) {
	l.t.Helper()
	open := openNode(fmt.Sprint(node, l.index))
	if labels == nil {
		labels = map[string]string{"version": "1"}
	}
	open.NodeId, open.Boot, open.Labels = node, l.index, fsm.LabelsOf(labels)
	l.done(open)
	l.done(&fsm.JoinGroup{Group: "g", SessionId: open.SessionId, All: true})
	for _, key := range keys {
		if strings.HasPrefix(key, "s") {
			l.done(&fsm.Acquire{Key: key, SessionId: open.SessionId, Holder: "runner-1"})
			continue
		}
		if l.waits(key) {
			l.resumeSuspects()
		}
		l.done(&fsm.MoveWorkload{Group: "g", Workload: key, ToInstance: open.InstanceId})
	}
	return open.SessionId
}

func (l *testLog) crash(session string) {
	l.t.Helper()
	l.done(&fsm.CloseSession{SessionId: session, Reason: fsm.CloseCrashed})
	l.state = reload(l.t, l.state)
}

// die applies deaths such as "a:w1,w2", which is that of node a while it runs w1 and w2.
func (l *testLog) die(deaths ...string) {
	l.t.Helper()
	for _, death := range deaths {
		node, keys, _ := strings.Cut(death, ":")
		l.crash(l.start(node, nil, commas(keys)...))
	}
}

// pass lets time pass, and applies an entry.
func (l *testLog) pass(d time.Duration) {
	l.stamp += int64(d)
	l.batch()
}

// expire checks that the hold of w1 has ended, and ends the wait that follows it.
func (l *testLog) expire() {
	l.t.Helper()
	l.wantHold(0, "before the wait")
	l.resumeSuspects()
}

// wantHold checks the length of the hold of w1, which is 0 if there is none.
func (l *testLog) wantHold(want time.Duration, when string) {
	l.t.Helper()
	got, w := time.Duration(0), l.workload("w1")
	if hold := w.CrashHold(); hold != nil {
		got = hold.ExpiresIn
	}
	if got != want {
		l.t.Fatalf("%s: the hold lasts %v, want %v", when, got, want)
	}
}

// holdLog holds w1 back, after a first search was refuted.
func holdLog(t testing.TB) *testLog {
	l := newSearchLog(t, 16)
	l.die("c:w2", "a:w1", "b:w1", "c:w1", "a:w1")
	l.wantHold(time.Minute, "after four deaths")
	return l
}

func suspectsLog(t testing.TB) *testLog {
	l := newSearchLog(t, 16)
	l.die("a:w1,w2,s1")
	return l
}

func TestSnapshot_GoldenV16Hold(t *testing.T) {
	golden(t, "snapshot/v16_hold.golden", []byte(hex.Dump(snapshotBytes(t, holdLog(t).state.View()))))
	golden(t, "snapshot/v16_suspects.golden", []byte(hex.Dump(snapshotBytes(t, suspectsLog(t).state.View()))))
}

func TestCrashSearch_WhatIsHeld(t *testing.T) {
	for _, c := range []struct {
		name, deaths string
		want         time.Duration
	}{
		{"three deaths as the only suspect", "a:w1 b:w1 c:w1", time.Minute},
		{"two nodes in turn", "a:w1 b:w1 a:w1", time.Minute},
		{"by elimination", "a:w1,w2,s1 b:w1,w2,w3 c:w1,w3,s1 a:w1,w2 b:w1,w2,w3", time.Minute},
		{"two deaths as the only suspect", "a:w1,w2 b:w1 c:w1", 0},
		{"a faulty node", "a:w1 a:w1 a:w1 a:w1 a:w1", 0},
		{"two suspects", "a:w1,w2 b:w1,w2 c:w1,w2 a:w1,w2", 0},
		{"beside a singleton", "a:w1,s1 b:w1,s1 c:w1,s1 a:w1,s1", 0},
		{"a singleton", "a:s1 b:s1 c:s1 a:s1,w1 b:s1,w1", 0},
		{"after a refuted search", "a:w2 a:w1 b:w1 c:w1", 0},
		{"after three refuted searches", "a: b: c: a:w1 b:w1 c:w1 a:w1 b:w1 c:w1 a:w1 b:w1", 0},
		{"a death during the hold", "a:w1 b:w1 c:w1 a:w2", 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			l := newSearchLog(t, 16)
			l.die(strings.Fields(c.deaths)...)
			l.wantHold(c.want, "at the end")
			if l.state.View().SingletonPause("s1") != nil {
				t.Error("the singleton is paused")
			}
		})
	}
}

func TestCrashSearch_DeathsThatDoNotCount(t *testing.T) {
	for name, end := range map[string]func(l *testLog, node string){
		"closed": func(l *testLog, node string) {
			l.done(&fsm.CloseSession{SessionId: l.start(node, nil, "w1"), Reason: fsm.CloseClosed})
		},
		"killed in a drain": func(l *testLog, node string) {
			session := l.start(node, nil, "w1")
			l.done(&fsm.MarkInstance{InstanceId: "i-" + session, Mark: fsm.MarkDrain})
			l.crash(session)
		},
		"labelled": func(l *testLog, node string) {
			l.crash(l.start(node, map[string]string{fsm.CrashHoldLabel: "off"}, "w1"))
		},
		"ten minutes apart": func(l *testLog, node string) {
			l.die(node + ":w1")
			l.pass(10 * time.Minute)
		},
	} {
		t.Run(name, func(t *testing.T) {
			l := newSearchLog(t, 16)
			for _, node := range []string{"a", "b", "c", "a"} {
				end(l, node)
			}
			if search := l.state.View().CrashSearch(); search != nil {
				t.Errorf("got %+v", search)
			}
		})
	}
	l := newSearchLog(t, 15)
	l.die("a:w1", "b:w1", "c:w1")
	l.wantHold(0, "at state version 15")
}

func TestCrashSearch_StallNamesTheSuspect(t *testing.T) {
	l := newSearchLog(t, 16)
	for _, node := range []string{"a", "b", "c"} {
		session := l.start(node, nil, "w1", "w2", "w3")
		l.done(&fsm.RecordStuck{Key: "g/w1", Token: l.workload("w1").Lease.Token, SessionId: session, Detail: "stalled: no heartbeat for 2s"})
		l.crash(session)
	}
	l.wantHold(time.Minute, "after three exits")
}

func TestCrashSearch_HoldsGrowAndEnd(t *testing.T) {
	l := newSearchLog(t, 16)
	l.die("a:w1", "b:w1")
	for i, minutes := range []time.Duration{1, 4, 16, 16, 16} {
		l.die(fmt.Sprint("n", i, ":w1"))
		l.pass(minutes*time.Minute - time.Second)
		l.wantHold(minutes*time.Minute, "just before the end")
		l.pass(time.Second)
		l.expire()
		l.pass(9 * time.Minute)
	}
	l.pass(time.Minute)
	l.die("a:w1")
	l.wantHold(0, "after ten minutes without a death")
}

func TestCrashSearch_WhatEndsAHold(t *testing.T) {
	for name, end := range map[string]func(l *testLog){
		"a death": func(l *testLog) { l.die("b:w2") },
		"a recovery": func(l *testLog) {
			l.index++
			if err := l.state.Recover(l.index, fsm.Recovery{ClusterID: "c2", NodeID: "a", Stamp: l.stamp}); err != nil {
				l.t.Fatal(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			l := holdLog(t)
			l.start("a", nil)
			l.wantHold(time.Minute, "after a restart")
			end(l)
			l.wantHold(0, "afterwards")
			if waits := l.waits("w1"); waits != (name == "a death") {
				t.Errorf("it waits for a voter: %t", waits)
			}
		})
	}
}

func TestCrashSearch_ResumeDoesNotWaitForTheLeader(t *testing.T) {
	l := holdLog(t)
	l.done(&fsm.SetPause{Group: "g", Workload: "w1", By: "ann"})
	if pause := l.workload("w1").Pause; pause != nil || l.waits("w1") {
		t.Errorf("it is paused by %+v, or waits", pause)
	}
}

func TestCrashSearch_DeployEndsAHold(t *testing.T) {
	for _, surge := range []bool{false, true} {
		l := holdLog(t)
		old := []string{l.start("a", nil), l.start("b", nil)}
		for i, session := range old {
			start := func() { l.start(fmt.Sprint("new", i), map[string]string{"version": "2"}) }
			if surge {
				start()
			}
			l.done(&fsm.LeaveGroup{Group: "g", SessionId: session})
			l.wantHold(time.Minute, "while an old replica runs")
			l.done(&fsm.CloseSession{SessionId: session, Reason: fsm.CloseClosed})
			if !surge {
				start()
			}
		}
		l.expire()
	}
	l := holdLog(t)
	l.done(&fsm.CloseSession{SessionId: l.start("a", nil), Reason: fsm.CloseClosed})
	l.wantHold(time.Minute, "without members")
	l.start("a", map[string]string{"version": "2"})
	l.expire()
}

func TestCrashSearch_SuspectOutlastsDeathsDuringItsHold(t *testing.T) {
	for deaths, want := range map[string]time.Duration{"c:w1,w3": 4 * time.Minute, "c:w3 b:w1": 0} {
		l := holdLog(t)
		l.die("b:w2", "c:w2")
		l.expire()
		l.die(strings.Fields(deaths)...)
		l.wantHold(want, "after "+deaths)
	}
}

// The entry that begins a hold may also carry an operator's pause, which the leader must not clear.
func TestCrashSearch_PauseAtTheStartOfAHold(t *testing.T) {
	l := newSearchLog(t, 16)
	l.die("a:w1", "b:w1")
	l.batch(&fsm.Proposal{Commands: []*fsm.Command{
		fsm.NewCommand(&fsm.CloseSession{SessionId: l.start("c", nil, "w1"), Reason: fsm.CloseCrashed}),
		fsm.NewCommand(&fsm.SetPause{Group: "g", Workload: "w1", Paused: true, By: "ann"}),
	}})
	if l.state.View().CrashSearch().Culprit == "" {
		t.Fatal("no hold has begun")
	}
	if timers := l.last.MarkedWorkloads; len(timers) > 0 {
		t.Errorf("the leader starts the timers %+v", timers)
	}
}

func TestCrashSearch_KeepsAnOperatorsPause(t *testing.T) {
	l := holdLog(t)
	l.done(&fsm.SetPause{Group: "g", Workload: "w1", Paused: true, By: "ann"})
	l.pass(time.Hour)
	l.die("b:w2")
	if pause := l.workload("w1").Pause; pause == nil || pause.By != "ann" {
		t.Errorf("got %+v", pause)
	}
}
