package fsm_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
	"github.com/miwnode/miwnode/internal/testing/testenv"
)

// classesLog sets every field that state version 13 added to snapshots.
func classesLog(t *testing.T) *testLog {
	l := wordingLog(t)
	l.done(&fsm.SetVersion{Version: 13})
	l.open("app")
	l.holdFor("order", "handle-1", 0, "")
	l.holdFor("import", "handle-2", 60, "")
	l.holdFor("mailer", "runner-3", 0, "")
	l.done(&fsm.PutCheckpoint{Key: "k1", Token: l.token("k1"), Sequence: 2, Delete: true})
	return l
}

// appLog returns a log at a state version, with the session "app".
func appLog(t *testing.T, version uint32) *testLog {
	l := newTestLog(t)
	l.done(&fsm.SetVersion{Version: version})
	l.open("app")
	return l
}

func (l *testLog) holdFor(key, holder string, seconds int64, failure string) (token uint64) {
	token = l.done(&fsm.Acquire{Key: key, SessionId: "app", Holder: holder}).Token
	l.stamp += seconds * second
	l.done(&fsm.Release{Key: key, SessionId: "app", Token: token, Failure: failure})
	return token
}

// flood grants and releases a key n times, rounded up to a thousand.
func (l *testLog) flood(key, holder string, n int) {
	token := l.holdFor(key, holder, 0, "")
	for ; n > 0; n -= 1000 {
		p := &fsm.Proposal{}
		for range 1000 {
			token++
			p.Commands = append(p.Commands, fsm.NewCommand(&fsm.Acquire{Key: key, SessionId: "app", Holder: holder}), fsm.NewCommand(&fsm.Release{Key: key, SessionId: "app", Token: token}))
		}
		l.index++
		l.state.Apply(l.index, l.term, &fsm.Batch{Proposals: []*fsm.Proposal{p}, Stamp: l.stamp})
	}
}

func (l *testLog) grantsOf(key string) []*fsm.LedgerEntry {
	return l.state.View().History(fsm.HistoryQuery{Key: key, Limit: 1 << 30})
}

func (l *testLog) wantWork(want string) {
	l.t.Helper()
	var keys []string
	for _, e := range l.state.View().History(fsm.HistoryQuery{OmitLocks: true, Now: l.stamp, Limit: 20}) {
		keys = append(keys, e.Key)
	}
	if got := strings.Join(keys, " "); got != want {
		l.t.Errorf("the history without locks has %q, want %q", got, want)
	}
}

func TestHistory_OutlastsLocks(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	l := appLog(t, 13)
	first, next := l.holdFor("mailer", "runner-1", 1, ""), l.holdFor("mailer", "runner-2", 1, "")
	l.holdFor("backup", "miw-job-1", 1, "")
	for _, seconds := range []int64{60, 1, 60} {
		l.holdFor("import", "", seconds, "")
	}
	l.done(&fsm.RecordOverlap{Key: "clash", TokenA: token(5), TokenB: token(6), InstanceA: "a", InstanceB: "b", CertainNs: 1, Term: 1})
	l.flood("order", "handle-1", fsm.LedgerRingSize)
	l.done(recordRuns("mailer", first, &fsmpb.RunTimes{Started: at(1), Stopped: at(2)}))
	l.done(recordRuns("mailer", next, &fsmpb.RunTimes{Started: at(5)}))

	l.wantWork("mailer mailer backup import import clash")
	if n := len(l.grantsOf("order")); n != 65_530 {
		t.Fatalf("%d locks are kept, want 65530", n)
	}
	if e := l.grantsOf("mailer")[1]; e.Downtime.Seconds() != 3 {
		t.Errorf("downtime %v, want 3s", e.Downtime)
	}
	if e := l.grantsOf("import")[1]; e.Former != 0 || e.Gap != 0 {
		t.Errorf("a gap of %v after token %d spans an evicted lock", e.Gap, e.Former)
	}
	v := l.state.View()
	var older []string
	for e := range v.EventsBefore(v.OldestEvent()) {
		older = slices.Insert(older, 0, e.Type.String()+":"+e.Key)
	}
	if got, want := fmt.Sprint(older), "[version.raised: instance.joined: lease.granted:mailer lease.ended:mailer lease.granted:mailer lease.ended:mailer lease.overlap:clash]"; got != want {
		t.Errorf("older events are %s, want %s", got, want)
	}

	// A restored replica evicts the same records, also at the limits on bytes.
	restored := *l
	restored.state = reload(t, l.state)
	for _, l := range []*testLog{l, &restored} {
		l.flood(strings.Repeat("k", fsm.MaxKeyBytes), "runner-1", 34_000)
	}
	if v = l.state.View(); v.Hash() != restored.state.View().Hash() {
		t.Error("the restored replica differs")
	}
	if u := v.Usage().Tables; u["history"] > 32<<20 || u["events"] > 36<<20 || u["events"] < 35<<20 {
		t.Errorf("the history has %d bytes and the events %d, want at most 32 MiB and nearly 36 MiB", u["history"], u["events"])
	}
	if n := len(l.grantsOf("order")); n < 30_000 {
		t.Errorf("declared work has left only %d locks", n)
	}
}

// Members that run 0.3.0 must reach the same state.
func TestHistory_OneRingBelowVersion13(t *testing.T) {
	t.Parallel()
	l := appLog(t, 12)
	l.holdFor("mailer", "runner-1", 1, "")
	l.flood("order", "handle-1", fsm.LedgerRingSize)
	if n := len(l.grantsOf("mailer")); n != 0 {
		t.Errorf("%d grants outlasted the ring", n)
	}
	v := l.state.View()
	for e := range v.EventsBefore(v.OldestEvent()) {
		t.Fatalf("%v outlasted the ring", e.Type)
	}
}

func TestHistory_OmitLocks(t *testing.T) {
	for _, version := range []uint32{12, 13} {
		l := appLog(t, version)
		l.holdFor("mailer", "runner-1", 1, "")
		l.holdFor("failing", "runner-2", 1, "failed")
		l.holdFor("order/1", "handle-3", 59, "")
		l.holdFor("import", "", 60, "")
		l.done(&fsm.Acquire{Key: "mailer", SessionId: "app", Holder: "runner-4"})
		l.done(&fsm.Acquire{Key: "import", SessionId: "app"})
		l.done(&fsm.Acquire{Key: "order/2", SessionId: "app"})
		l.wantWork("mailer failing import mailer import")
		l.stamp += 5 * second
		l.wantWork("mailer failing import mailer import order/2")
	}
}

func TestDowntime_UnwantedLockIsIdle(t *testing.T) {
	for name, c := range map[string]struct {
		holder, failure string
		waits           bool
		want            string
	}{
		"lock":               {holder: "handle-1", want: "idle 0s"},
		"job":                {holder: "miw-job-1", want: "idle 0s"},
		"lock with a waiter": {holder: "handle-1", waits: true, want: "measured 7s"},
		"failed job":         {holder: "miw-job-1", failure: "stalled", want: "measured 7s"},
		"singleton":          {holder: "runner-1", want: "measured 7s"},
	} {
		l := appLog(t, 13)
		l.done(&fsm.Acquire{Key: "k", SessionId: "app", Holder: c.holder})
		next := &fsm.Acquire{Key: "k", SessionId: "app", Holder: c.holder + "0", Wait: true}
		if c.waits {
			l.done(next)
		}
		l.done(&fsm.Release{Key: "k", SessionId: "app", Token: token(1), Failure: c.failure})
		l.done(next)
		l.done(recordRuns("k", token(1), &fsmpb.RunTimes{Started: at(1), Stopped: at(2)}))
		l.done(recordRuns("k", token(2), &fsmpb.RunTimes{Started: at(9)}))
		if e := l.grantsOf("k")[1]; fmt.Sprint(e.DowntimeKind, e.Downtime) != c.want {
			t.Errorf("%s: downtime is %v %v, want %s", name, e.DowntimeKind, e.Downtime, c.want)
		}
	}
}
