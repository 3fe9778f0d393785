package fsm_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/miwnode/miwnode/fsm"
)

// Between any two versions of a session, EndedSince is exact or says that it does not know. That
// includes versions on either side of a snapshot, and those that later changes have outdated.
func TestSession_EndedSince(t *testing.T) {
	l, random := newTestLog(t), rand.New(rand.NewPCG(1, 2))
	open := openClient("a")
	l.done(open)
	var versions []*fsm.Session
	for step := range 400 {
		var entry []*fsm.Proposal
		for _, k := range random.Perm(20)[:1+random.IntN(4)] {
			var op fsm.Op = &fsm.Acquire{Key: fmt.Sprint(k), SessionId: open.SessionId}
			if held, ok := l.state.View().Lease(fmt.Sprint(k)); ok {
				op = &fsm.Release{Key: held.Key, Token: held.Token, SessionId: open.SessionId}
			}
			entry = append(entry, &fsm.Proposal{Commands: []*fsm.Command{fsm.NewCommand(op)}})
		}
		l.batch(entry...)
		if step%70 == 69 {
			l.state = reload(t, l.state)
		}
		s, _ := l.state.View().Session(open.SessionId)
		versions = append(versions, s)
	}
	tokens := func(s *fsm.Session) (all []uint64) {
		for l := range s.Leases("") {
			all = append(all, l.Token)
		}
		slices.Sort(all)
		return all
	}
	covered := 0
	for i, from := range versions {
		for j, to := range versions {
			ended, ok := to.EndedSince(from.ChangedRevision)
			if !ok {
				continue
			}
			if covered++; j < i || j > i+50 {
				t.Fatalf("version %d claims to know the changes since version %d", j, i)
			}
			want := slices.DeleteFunc(tokens(from), func(token uint64) bool { return slices.Contains(tokens(to), token) })
			if got := slices.Sorted(ended); !slices.Equal(got, want) {
				t.Fatalf("from version %d to %d: ended %v, want %v", i, j, got, want)
			}
		}
	}
	if covered < 5*len(versions) {
		t.Errorf("the history covers only %d pairs of versions", covered)
	}
}
