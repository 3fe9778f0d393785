package fsm_test

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"maps"
	"testing"

	"github.com/miwnode/miwnode/fsm"
)

// rivalsLog is richLog at state version 9, with two rivals and a bar on grants.
func rivalsLog(t testing.TB) *testLog {
	l := richLog(t)
	l.done(&fsm.SetVersion{Version: 9})
	l.done(&fsm.RaiseTokens{TokenFloor: clockFloor, RivalId: "c3"})
	l.done(&fsm.RaiseTokens{TokenFloor: 7, RivalId: "c2"})
	l.done(&fsm.BarGrants{BarMs: 20_000, Reason: "the cluster is new"})
	return l
}

func TestSnapshot_GoldenV9(t *testing.T) {
	golden(t, "snapshot/v9.golden", []byte(hex.Dump(snapshotBytes(t, rivalsLog(t).state.View()))))
	for file, data := range dumps(t, "testdata/snapshot/v9.golden") {
		s, err := fsm.ReadSnapshot(bytes.NewReader(data))
		if err != nil {
			t.Fatalf("%s: %v", file, err)
		}
		if got, want := s.View().Rivals(), (map[string]uint64{"c2": 7, "c3": clockFloor}); !maps.Equal(got, want) {
			t.Errorf("rivals %v, want %v", got, want)
		}
		const want = "the cluster is new and grants no lease until a leader has served for 20s, because former holders may still be running"
		if got := s.View().Cluster().GrantBarReason; got != want {
			t.Errorf("reason %q, want %q", got, want)
		}
	}
}

func TestRaiseTokens_KeepsLastRivals(t *testing.T) {
	l := rivalsLog(t)
	before := l.state.View()
	l.done(&fsm.RaiseTokens{TokenFloor: 5, RivalId: "c3"}) // keeps its floor, and is now newer than c2
	l.done(&fsm.RaiseTokens{TokenFloor: 5})
	l.state = reload(t, l.state)
	want := map[string]uint64{"c3": clockFloor}
	for i := range uint64(15) {
		id := fmt.Sprint("r", i)
		l.done(&fsm.RaiseTokens{TokenFloor: i, RivalId: id})
		want[id] = i
	}
	if got := l.state.View().Rivals(); !maps.Equal(got, want) {
		t.Errorf("rivals %v, want %v", got, want)
	}
	if before.Hash() != rivalsLog(t).state.View().Hash() {
		t.Error("an earlier View changed")
	}
}

func TestRecover_ReplacesBar(t *testing.T) {
	for dead, want := range map[bool]string{
		false: "the cluster was recovered and grants no lease until a leader has served for 1m0s, because former holders may still be running",
		true:  "",
	} {
		l := rivalsLog(t)
		l.recover(fsm.Recovery{AssumeDead: dead})
		if got := l.state.View().Cluster().GrantBarReason; got != want {
			t.Errorf("AssumeDead %v: reason %q, want %q", dead, got, want)
		}
	}
}
