package fsm_test

import (
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/fsm"
)

func singletonLog(t *testing.T, version uint32) *testLog {
	l := newTestLog(t)
	l.done(&fsm.SetVersion{Version: version})
	l.open("app")
	return l
}

func pausesLog(t *testing.T) *testLog {
	l := classesLog(t)
	l.done(&fsm.SetVersion{Version: 14})
	l.holdFor("mail/out", "runner-1", 1, "")
	l.done(&fsm.PauseSingleton{Key: "mail/out", Paused: true, By: "ann", Reason: "runaway", ExpiresInMs: 60_000})
	l.done(&fsm.Acquire{Key: "mail/out", SessionId: "app", Holder: "runner-2", Wait: true})
	return l
}

func TestSnapshot_GoldenV14Pauses(t *testing.T) {
	golden(t, "snapshot/v14_pauses.golden", []byte(hex.Dump(snapshotBytes(t, reload(t, pausesLog(t).state).View()))))
}

func TestSingletonPause_SurvivesRecovery(t *testing.T) {
	l := pausesLog(t)
	s := reload(t, l.state)
	if err := s.Recover(l.index+1, fsm.Recovery{ClusterID: "c2", NodeID: "n", AssumeDead: true}); err != nil {
		t.Fatal(err)
	}
	marks := slices.Collect(reload(t, s).View().PendingMarks())
	if len(marks) == 0 || marks[0].Group != "" || marks[0].Workload != "mail/out" || marks[0].Reason != "runaway" {
		t.Errorf("got %+v", marks)
	}
}

func TestSingletonPause_ExpiryEndsOnlyItsOwnPause(t *testing.T) {
	l := singletonLog(t, 14)
	pause := &fsm.PauseSingleton{Key: "k", Paused: true, ExpiresInMs: 1000}
	first, second := l.done(pause).Revision, l.done(pause).Revision
	l.refused(&fsm.PauseSingleton{Key: "k", MarkedRevision: first, Term: l.term}, fsm.ErrWrongState)
	l.refused(&fsm.PauseSingleton{Key: "k", MarkedRevision: second, Term: l.term + 1}, fsm.ErrWrongState)
	l.done(&fsm.PauseSingleton{Key: "k", MarkedRevision: second, Term: l.term})
	if m := l.state.View().SingletonPause("k"); m != nil {
		t.Errorf("still paused: %+v", m)
	}
}

func TestSingletonPause_Limit(t *testing.T) {
	l := singletonLog(t, 14)
	for i := range 1000 {
		l.done(&fsm.PauseSingleton{Key: fmt.Sprint(i), Paused: true})
	}
	l.refused(&fsm.PauseSingleton{Key: "more", Paused: true}, fsm.ErrOverloaded)
	l.done(&fsm.PauseSingleton{Key: "0", Paused: true, Reason: "again"})
	if err := l.state.View().CheckSingleton("0"); err != nil {
		t.Errorf("a paused key without a history: %v", err)
	}
	l.done(&fsm.PauseSingleton{Key: "0"})
	l.done(&fsm.PauseSingleton{Key: "more", Paused: true})
}

func TestSingletonPause_AppliesToTheOnceOfAClient(t *testing.T) {
	l := pausesLog(t)
	l.done(openClient("script"))
	l.refused(&fsm.Acquire{Key: "mail/out", SessionId: "script", Holder: "runner-once-1"}, fsm.ErrLeaseHeld)
}

func TestCheckSingleton(t *testing.T) {
	for version := uint32(12); version <= 14; version++ {
		for _, c := range []struct {
			key, holder string
			limit       uint32
			ask, want   string
		}{
			{"a/b", "runner-1", 0, "a/b", "<nil>"},
			{"g/other", "runner-1", 0, "g/other", "<nil>"},
			{"k", "runner-1", 2, "k", "<nil>"},
			{"k", "miw-job-slot-1", 2, "k", "<nil>"},
			{"k#0", "runner-1", 0, "k#0", "<nil>"},
			{"k#0", "runner-1", 0, "k", "no singleton"},
			{"k", "runner-1", 2, "k#0", "it is a slot"},
			{"key", "runner-1", 0, "k", "no singleton"},
			{"k", "runner-once-1", 0, "k", "it is a Once"},
			{"k", "lock-1", 0, "k", "a lock"},
			{"k", "miw-job-1", 2, "k", "a lock"},
			{"k", "runner-1", 0, "g/w", "a workload"},
			{"miw/k", "runner-1", 0, "miw/k", "own work"},
		} {
			l := singletonLog(t, version)
			l.done(&fsm.PutGroup{Group: "g", CatalogHash: l.catalog("w")})
			check := func(when string, s *fsm.State) {
				if err := s.View().CheckSingleton(c.ask); !strings.Contains(fmt.Sprint(err), c.want) {
					t.Errorf("version %d, %+v, %s: got %v", version, c, when, err)
				}
			}
			r := l.done(&fsm.Acquire{Key: c.key, SessionId: "app", Holder: c.holder, Limit: c.limit})
			check("held", l.state)
			l.done(&fsm.Release{Key: max(c.key, r.SlotKey), SessionId: "app", Token: r.Token, Failure: "failed"})
			check("failed", l.state)
			if version == 14 || c.key == "a/b" {
				check("restored", reload(t, l.state))
			}
		}
	}
}
