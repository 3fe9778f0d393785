package lease

import (
	"bytes"
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// hold acquires k with a minimum hold and closes the session.
func (b *lessorFixture) hold(d time.Duration) (token uint64) {
	b.open("s", 6*time.Second)
	token = b.ok(&fsm.Acquire{Key: "k", SessionId: "s", MinHoldMs: d.Milliseconds()}).Token
	b.ok(&fsm.CloseSession{SessionId: "s", Reason: fsm.CloseClosed})
	return token
}

// freeIn fails the test unless k becomes free after exactly d.
func (b *lessorFixture) freeIn(d time.Duration) {
	b.t.Helper()
	time.Sleep(d - time.Millisecond)
	if _, taken := b.machine.View().Lease("k"); !taken {
		b.t.Fatalf("free before %v", d)
	}
	time.Sleep(2 * time.Millisecond)
	if l, taken := b.machine.View().Lease("k"); taken {
		b.t.Fatalf("%v after %v, with %v left", l.State, d, l.HoldLeft())
	}
}

// restore replaces b's state with a snapshot of from.
func (b *lessorFixture) restore(from *lessorFixture) {
	var data bytes.Buffer
	if err := errors.Join(from.machine.View().Snapshot(&data), b.machine.Restore(io.NopCloser(&data))); err != nil {
		b.t.Fatal(err)
	}
	b.index = from.entries()
}

func TestLessor_MinHold(t *testing.T) {
	for name, test := range map[string]func(t *testing.T, b *lessorFixture){
		"a long hold is recorded once a minute": func(t *testing.T, b *lessorFixture) {
			b.elect(1)
			b.hold(2 * time.Hour)
			b.freeIn(2 * time.Hour)
			b.depose()
			if b.tries() != 120 || len(b.l.holds) != 0 {
				t.Errorf("%d proposals and %d holds left, want 120 and 0", b.tries(), len(b.l.holds))
			}
		},
		"a follower continues the count when it is elected": func(_ *testing.T, b *lessorFixture) {
			b.hold(time.Minute)
			time.Sleep(41 * time.Second)
			b.elect(2)
			time.Sleep(3 * time.Second)
			b.elect(3)
			b.freeIn(16 * time.Second)
		},
		"a restarted node continues from the last record": func(t *testing.T, b *lessorFixture) {
			b.elect(1)
			b.hold(time.Minute)
			time.Sleep(43 * time.Second)
			b.depose()
			restarted := newLessorFixture(t)
			restarted.restore(b)
			restarted.elect(2)
			restarted.freeIn(20 * time.Second)
		},
		"a later grant does not inherit the count": func(t *testing.T, b *lessorFixture) {
			ahead := newLessorFixture(t)
			b.hold(time.Minute)
			ahead.restore(b)
			time.Sleep(50 * time.Second)
			ahead.ok(&fsm.Revoke{Key: "k", Token: 1<<40 + 1})
			ahead.hold(time.Minute)
			b.restore(ahead)
			b.elect(2)
			b.freeIn(time.Minute)
		},
		"a suspend counts": func(_ *testing.T, b *lessorFixture) {
			b.elect(1)
			b.hold(time.Hour)
			b.clock.Suspend(50 * time.Minute)
			b.freeIn(10 * time.Minute)
		},
		"a failed record is repeated": func(_ *testing.T, b *lessorFixture) {
			b.elect(1)
			b.hold(time.Minute)
			b.setFail(fsm.ErrNoQuorum)
			time.Sleep(20 * time.Second)
			b.setFail(nil)
			b.freeIn(40 * time.Second)
		},
		"a lock delay outlasts the hold": func(_ *testing.T, b *lessorFixture) {
			b.elect(1)
			b.open("s", 6*time.Second)
			b.ok(&fsm.Acquire{Key: "k", SessionId: "s", MinHoldMs: 8000, LockDelayMs: 3000})
			b.freeIn(9 * time.Second)
		},
		"the hold outlasts a lock delay": func(_ *testing.T, b *lessorFixture) {
			b.elect(1)
			b.open("s", 6*time.Second)
			b.ok(&fsm.Acquire{Key: "k", SessionId: "s", MinHoldMs: 12_000, LockDelayMs: 3000})
			b.freeIn(12 * time.Second)
		},
		"holds that ended within a snapshot are forgotten": func(t *testing.T, b *lessorFixture) {
			ahead := newLessorFixture(t)
			token := b.hold(time.Minute)
			ahead.restore(b)
			ahead.ok(&fsm.Revoke{Key: "k", Token: token})
			b.restore(ahead)
			b.open("t", 6*time.Second)
			b.ok(&fsm.Acquire{Key: "other", SessionId: "t", MinHoldMs: 1000})
			b.ok(&fsm.CancelWait{Key: "other", SessionId: "t"})
			if len(b.l.holds) != 0 {
				t.Errorf("holds %v", b.l.holds)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { test(t, newLessorFixture(t)) })
		})
	}
}
