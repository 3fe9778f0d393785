package fsm_test

import (
	"encoding/hex"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

const spreadHolder = "runner-spread-1"

// spreadLog returns a cluster whose members have each opened a session, more than a second ago.
func spreadLog(t *testing.T, version uint32, ids ...string) *testLog {
	l := newTestLog(t)
	l.done(&fsm.SetVersion{Version: version})
	for _, id := range ids {
		l.done(&fsm.RecordMember{NodeId: "n-" + id, Change: fsm.MemberAdded})
		l.open(id)
	}
	l.stamp += 2 * second
	return l
}

// ask queues each session for the singleton.
func (l *testLog) ask(key string, sessions ...string) {
	l.t.Helper()
	for _, s := range sessions {
		l.done(&fsm.Acquire{Key: key, SessionId: s, Holder: spreadHolder, Wait: true})
	}
}

// busy gives the session one singleton for each key.
func (l *testLog) busy(session string, keys ...string) {
	for _, key := range keys {
		l.done(&fsm.Acquire{Key: key, SessionId: session, Holder: "runner-1"})
	}
}

func (l *testLog) release(key, failure string) {
	l.t.Helper()
	held, _ := l.state.View().Lease(key)
	l.done(&fsm.Release{Key: key, SessionId: held.SessionID, Token: held.Token, Failure: failure})
}

// wantOwner checks which session holds the key; "" means none.
func (l *testLog) wantOwner(key, want string) {
	l.t.Helper()
	got := ""
	if held, ok := l.state.View().Lease(key); ok {
		got = held.SessionID
	}
	if got != want {
		l.t.Fatalf("%s is held by %q, want %q", key, got, want)
	}
}

func TestSpread_NextOwner(t *testing.T) {
	lock := func(session, holder string) func(*testLog) {
		return func(l *testLog) { l.done(&fsm.Acquire{Key: "k", SessionId: session, Holder: holder, Wait: true}) }
	}
	ask := func(sessions ...string) func(*testLog) { return func(l *testLog) { l.ask("k", sessions...) } }
	cases := []struct {
		name    string
		version uint32
		steps   []func(*testLog)
		want    string
	}{
		{"least work", 15, []func(*testLog){ask("busy", "idle")}, "idle"},
		{"below version 15", 14, []func(*testLog){ask("busy", "idle")}, "busy"},
		{"arrival breaks a tie", 15, []func(*testLog){ask("locks", "idle")}, "locks"},
		{"a lock ahead", 15, []func(*testLog){lock("busy", ""), ask("idle")}, "busy"},
		{"a lock in between", 15, []func(*testLog){ask("busy"), lock("locks", ""), ask("idle")}, "busy"},
		{"a lock behind", 15, []func(*testLog){ask("busy", "idle"), lock("locks", "")}, "idle"},
		{"a Once ahead", 15, []func(*testLog){lock("busy", "runner-once-1"), ask("idle")}, "busy"},
		{"a standby ahead", 15, []func(*testLog){lock("busy", "runner-1"), ask("idle")}, "busy"},
		{"a cordoned replica", 15, []func(*testLog){ask("busy", "idle"), func(l *testLog) {
			l.done(&fsm.MarkInstance{InstanceId: "i-idle", Mark: fsm.MarkCordon})
		}}, "busy"},
		{"a named successor", 15, []func(*testLog){ask("idle", "busy"), func(l *testLog) {
			l.done(&fsm.Transfer{Key: "k", Token: l.token("k"), ToInstance: "i-busy"})
		}}, "busy"},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			l := spreadLog(t, c.version, "owner", "busy", "idle", "locks")
			l.ask("k", "owner")
			l.busy("busy", "x")
			l.done(&fsm.Acquire{Key: "lock", SessionId: "locks"})
			l.busy("locks", "miw/group/g/planner")
			for _, step := range c.steps {
				step(l)
			}
			l.wantOwner("k", "owner")
			l.release("k", "")
			l.wantOwner("k", c.want)
		})
	}
}

func TestSpread_CrashSharesOutTheKeys(t *testing.T) {
	l := spreadLog(t, 15, "a", "b", "c")
	keys := strings.Fields("k1 k2 k3 k4 k5")
	l.busy("a", keys...)
	l.busy("b", "x")
	for _, key := range keys {
		l.ask(key, "b", "c")
	}
	l.done(&fsm.ExpireSession{SessionId: "a", Term: l.term})
	for i, want := range []string{"c", "b", "c", "b", "c"} {
		l.wantOwner(keys[i], want)
	}
}

// failedOnceLog returns a cluster in which k has failed on a and gone to b. a and a busy, healthy replica wait for it.
func failedOnceLog(t *testing.T, version uint32) *testLog {
	l := spreadLog(t, version, "a", "b", "healthy")
	l.busy("healthy", "x")
	l.ask("k", "a", "healthy", "b")
	l.release("k", "broken")
	l.wantOwner("k", "b")
	l.ask("k", "a")
	l.state = reload(t, l.state)
	return l
}

func TestSpread_PassedOverComesFirstAfterAFailure(t *testing.T) {
	ends := map[string]func(l *testLog){
		"failure": func(l *testLog) { l.release("k", "broken") },
		"crash":   func(l *testLog) { l.done(&fsm.CloseSession{SessionId: "b", Reason: fsm.CloseCrashed}) },
		"expiry":  func(l *testLog) { l.done(&fsm.ExpireSession{SessionId: "b", Term: l.term}) },
		"release": func(l *testLog) { l.release("k", "") },
	}
	for name, end := range ends {
		t.Run(name, func(t *testing.T) {
			l := failedOnceLog(t, 15)
			end(l)
			l.wantOwner("k", map[bool]string{true: "a", false: "healthy"}[name == "release"])
		})
	}
}

func TestSpread_FreeSingletonWaits(t *testing.T) {
	ends := map[string]struct {
		do   func(l *testLog)
		want string
	}{
		"an idle replica asks":  {func(l *testLog) { l.ask("k", "b") }, "b"},
		"the waiter asks again": {func(l *testLog) { l.ask("k", "a") }, "a"},
		"a lock asks":           {func(l *testLog) { l.done(&fsm.Acquire{Key: "k", SessionId: "b"}) }, "b"},
	}
	for name, end := range ends {
		t.Run(name, func(t *testing.T) {
			l := spreadLog(t, 15, "a", "b")
			l.ask("x", "a")
			l.wantOwner("x", "a")
			l.ask("k", "a")
			l.wantOwner("k", "")
			end.do(l)
			l.wantOwner("k", end.want)
		})
	}
	for name, l := range map[string]*testLog{"a cluster of one": spreadLog(t, 15, "a"), "version 14": spreadLog(t, 14, "a", "b")} {
		t.Run(name, func(*testing.T) {
			l.ask("x", "a")
			l.ask("k", "a")
			l.wantOwner("k", "a")
		})
	}
}

func passedOverLog(t *testing.T) *testLog {
	l := deletedWorkerLog(t)
	for _, id := range []string{"s1", "s2", "s3"} {
		l.open(id)
	}
	l.ask("spread", "s1", "s2", "s3")
	l.release("spread", "broken")
	return l
}

func TestSnapshot_GoldenV15Spread(t *testing.T) {
	golden(t, "snapshot/v15_spread.golden", []byte(hex.Dump(snapshotBytes(t, reload(t, passedOverLog(t).state).View()))))
}

// Ensures that the waiters take turns after short grants that are lost, and only then.
func TestSpread_ShortGrants(t *testing.T) {
	sessionLost := func(l *testLog) {
		l.done(&fsm.Release{Key: "k", SessionId: "b", Token: l.token("k"), SessionLost: true})
	}
	closed := func(l *testLog) { l.done(&fsm.CloseSession{SessionId: "b", Reason: fsm.CloseClosed}) }
	ends := map[string]func(l *testLog){
		"failure":        func(l *testLog) { l.release("k", "broken") },
		"crash":          func(l *testLog) { l.done(&fsm.CloseSession{SessionId: "b", Reason: fsm.CloseCrashed}) },
		"expiry":         func(l *testLog) { l.done(&fsm.ExpireSession{SessionId: "b", Term: l.term}) },
		"lost session":   sessionLost,
		"closed session": closed,
	}
	for name, end := range ends {
		for held, want := range map[time.Duration]string{9 * time.Minute: "healthy", 11 * time.Minute: "a"} {
			t.Run(fmt.Sprint(name, " after ", held), func(t *testing.T) {
				l := failedOnceLog(t, 16)
				l.stamp += int64(held)
				end(l)
				l.wantOwner("k", want)
			})
		}
	}
}

func TestSpread_OrderlyEndsAddUp(t *testing.T) {
	l := spreadLog(t, 16, "a", "b", "healthy")
	l.busy("healthy", "x")
	l.ask("k", "a", "healthy", "b")
	for _, owner := range []string{"a", "b", "a", "b"} {
		l.wantOwner("k", owner)
		l.release("k", "")
		l.ask("k", owner)
	}
	l.wantOwner("k", "healthy")
}

// After an outage, the last dead session has collected the keys by the time that it ends.
func TestSpread_FirstToReturnGetsNoTurn(t *testing.T) {
	for name, end := range map[string]fsm.Op{
		"crash":  &fsm.CloseSession{SessionId: "dead", Reason: fsm.CloseCrashed},
		"closed": &fsm.CloseSession{SessionId: "dead", Reason: fsm.CloseClosed},
	} {
		t.Run(name, func(t *testing.T) {
			l := spreadLog(t, 16, "dead", "first")
			for _, key := range []string{"k1", "k2"} {
				l.ask(key, "dead", "dead", "first")
			}
			l.stamp += 5 * second
			l.open("second")
			l.ask("k1", "second")
			l.ask("k2", "second")
			l.done(end)
			l.wantOwner("k1", "first")
			l.wantOwner("k2", "second")
		})
	}
}

func TestSpread_ReleaseOfALostSessionWaitsForStartingReplicas(t *testing.T) {
	l := spreadLog(t, 16, "lost")
	l.ask("k", "lost")
	l.open("first")
	l.busy("first", "x")
	l.ask("k", "first")
	l.done(&fsm.Release{Key: "k", SessionId: "lost", Token: l.token("k"), SessionLost: true})
	l.wantOwner("k", "")
	l.open("second")
	l.ask("k", "second")
	l.wantOwner("k", "second")
}
