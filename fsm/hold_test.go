package fsm_test

import (
	"bytes"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// addHolds changes richLog, at state version 8, so that a minimum hold bars k5 and a waiter asks
// for another.
func addHolds(l *testLog) {
	l.done(&fsm.CancelWait{Key: "k5", SessionId: "c"})
	held := l.done(&fsm.Acquire{Key: "k5", SessionId: "c", MinHoldMs: 60_000}).Token
	l.done(&fsm.Acquire{Key: "k5", SessionId: "d", Wait: true, MinHoldMs: fsm.MaxMinHold.Milliseconds()})
	l.done(&fsm.RecordHold{Key: "k5", Token: held, LeftMs: 45_000, Term: l.term})
	l.done(&fsm.Release{Key: "k5", SessionId: "c", Token: held})
}

func TestSnapshot_KeepsHolds(t *testing.T) {
	for file, data := range dumps(t, "testdata/snapshot/v8.golden") {
		s, err := fsm.ReadSnapshot(bytes.NewReader(data))
		if err != nil {
			t.Fatalf("%s: %v", file, err)
		}
		barred, _ := s.View().Lease("k5")
		if barred.State != fsm.Barred || barred.MinHold != time.Minute || barred.HoldLeft() != 45*time.Second {
			t.Fatalf("k5 is %+v", barred)
		}
		l := &testLog{t: t, state: s, index: s.View().Revision(), term: 3}
		l.done(&fsm.RecordHold{Key: "k5", Token: barred.Token, Term: 3})
		if next, _ := s.View().Lease("k5"); next.SessionID != "d" || next.HoldLeft() != 744*time.Hour {
			t.Errorf("the waiter's lease is %+v", next)
		}
	}
}
