package fsm_test

import (
	"encoding/hex"
	"fmt"
	"testing"

	"github.com/miwnode/miwnode/fsm"
)

func putCheckpoint(key string, token, sequence uint64, value string) *fsm.PutCheckpoint {
	return &fsm.PutCheckpoint{Key: key, Token: token, Sequence: sequence, Value: []byte(value)}
}

// checkpointsLog is sharesLog with every field of state version 11.
func checkpointsLog(t testing.TB) *testLog {
	l := sharesLog(t)
	l.done(&fsm.SetVersion{Version: 11})
	acquire := func(holder string, wait bool) *fsm.Command {
		return withKey(byClient(&fsm.Acquire{Key: "pool", SessionId: "e", Holder: holder, Wait: wait, Limit: 2}), holder)
	}
	l.accept(acquire("first", false), acquire("second", false), acquire("third", true))
	if err := l.try(acquire("fourth", false)); !isErr(err, fsm.ErrLeaseHeld) {
		t.Fatalf("got %v, want lease_held", err)
	}
	l.accept(byClient(putCheckpoint("pool#0", l.token("pool#0"), 7, "offset")),
		byClient(putCheckpoint("pool#1", l.token("pool#1"), 1, "")),
		fsm.NewCommand(&fsm.PutCheckpoint{Key: "k1", Token: l.token("k1"), Done: true}))
	return l
}

func TestSnapshot_GoldenV11(t *testing.T) {
	v := reload(t, checkpointsLog(t).state).View()
	golden(t, "snapshot/v11.golden", []byte(hex.Dump(snapshotBytes(t, v))))
	golden(t, "usage_v11.golden", fmt.Appendf(nil, "%+v\n", v.Usage()))
}

func TestRecover_KeepsCheckpoints(t *testing.T) {
	l := checkpointsLog(t)
	former := l.token("pool#0")
	l.recover(fsm.Recovery{TokenFloor: clockFloor, AssumeDead: true})
	l.open("new")
	r := l.done(&fsm.Acquire{Key: "pool", SessionId: "new", Limit: 2})
	var got []string
	for c := range l.state.View().Checkpoints("", "") {
		got = append(got, fmt.Sprintf("%s %q %v", c.Key, c.Value, c.Done))
	}
	equalLines(t, "checkpoints", got, []string{`k1 "" true`, `pool#0 "offset" false`, `pool#1 "" false`})
	l.refused(putCheckpoint("pool#0", former, 8, "late"), fsm.ErrStaleToken)
	l.done(putCheckpoint("pool#0", r.Token, 1, "next"))
}

// At either budget a checkpoint can be overwritten, shrunk and deleted, but not added or enlarged.
func TestBudget_Checkpoints(t *testing.T) {
	large := padded(0, fsm.MaxCheckpointBytes)
	for role, c := range map[string]struct {
		as     func(fsm.Op) *fsm.Command
		budget int // index in Usage.Budgets
	}{"client": {byClient, 1}, "node": {fsm.NewCommand, 0}} {
		t.Run(role, func(t *testing.T) {
			l := newLogAt(t, 11)
			const keys = 10
			for i := range keys {
				l.done(&fsm.Acquire{Key: fmt.Sprint(i), SessionId: "node"})
			}
			put := func(i int, sequence uint64, value string) *fsm.Command {
				return c.as(putCheckpoint(fmt.Sprint(i), token(uint64(i+1)), sequence, value))
			}
			l.accept(put(0, 1, large), put(1, 1, "9"), put(2, 1, large))
			// Sessions share their labels here, so they fill the budget without using the memory.
			l.fill(func(i int) *fsm.Command { return c.as(openLarge(i)) })
			l.fill(func(i int) *fsm.Command { return c.as(openClient(fmt.Sprint("small", i))) })
			next := 3 + l.fill(func(i int) *fsm.Command { return put(3+i, 1, "") })
			if b := l.state.View().Usage().Budgets[c.budget]; b.Bytes > b.Limit || b.Limit-b.Bytes > 256 {
				t.Fatalf("a checkpoint was refused at %+v", b)
			}

			l.accept(put(0, 2, padded(1, fsm.MaxCheckpointBytes)), put(1, 2, "10"), c.as(&fsm.PutCheckpoint{Key: "1", Token: token(2), Done: true}))
			if err := l.try(put(1, 3, large)); !isErr(err, fsm.ErrOverloaded) {
				t.Errorf("enlarging: got %v, want overloaded", err)
			}
			if got, _ := l.state.View().Checkpoint("1"); string(got.Value) != "10" || got.Sequence != 2 {
				t.Errorf("a refused write left %q, sequence %d", got.Value, got.Sequence)
			}
			l.accept(put(0, 3, ""), put(1, 3, large))
			l.done(&fsm.DeleteCheckpoint{Key: "2"})
			l.accept(put(next, 1, large))
			l.ownWorkStarts()
			if role == "client" {
				l.done(putCheckpoint("singleton", l.token("singleton"), 1, large))
			}
		})
	}
}

func TestBudget_DoneOfANodeUsesTheReserve(t *testing.T) {
	l := newLogAt(t, 12)
	l.fill(func(i int) *fsm.Command { return fsm.NewCommand(openLarge(i)) })
	l.fill(func(i int) *fsm.Command { return fsm.NewCommand(openClient(fmt.Sprint("small", i))) })
	key := padded(0, 500) // its lease takes the remaining room
	done := &fsm.PutCheckpoint{Key: key, Token: l.done(&fsm.Acquire{Key: key, SessionId: "node"}).Token, Done: true}
	refused := func(c *fsm.Command) {
		t.Helper()
		if err := l.try(c); !isErr(err, fsm.ErrOverloaded) {
			t.Errorf("got %v, want overloaded", err)
		}
	}
	refused(fsm.NewCommand(done))
	l.done(&fsm.SetVersion{Version: 13})
	refused(fsm.NewCommand(putCheckpoint(key, done.Token, 1, "")))
	refused(byClient(done))
	l.done(done)
}

// A client's lease makes its checkpoint the client's, whoever writes it.
func TestBudget_CheckpointsShare(t *testing.T) {
	l := newLogAt(t, 11)
	l.accept(byClient(openClient("c")), byClient(&fsm.Acquire{Key: "k", SessionId: "c"}))
	clientBytes := func() int { return l.state.View().Usage().Budgets[1].Bytes }
	before := clientBytes()
	l.done(putCheckpoint("k", token(1), 1, padded(0, 1000)))
	if got := clientBytes() - before; got != 1217 || l.tableBytes("checkpoints") != 1217 {
		t.Errorf("the client pays %d of %d bytes, want 1217", got, l.tableBytes("checkpoints"))
	}
	l.done(&fsm.CloseSession{SessionId: "c", Reason: fsm.CloseClosed})
	l.done(&fsm.Acquire{Key: "k", SessionId: "node"})
	l.done(putCheckpoint("k", token(2), 1, ""))
	if got := clientBytes(); got != 0 {
		t.Errorf("the client pays %d bytes after a node has overwritten its checkpoint", got)
	}
	reload(t, l.state)
}
