package lifecycle

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/internal/base/syncutil"
)

func TestPhasesOnlyIncrease(t *testing.T) {
	s := NewState()
	if !s.Advance(Starting) || s.Advance(Starting) || !s.Advance(Leaving) || s.Advance(Running) {
		t.Error("a phase was refused, repeated or undone")
	}
	if !syncutil.IsClosed(s.Reached(Running)) || syncutil.IsClosed(s.Reached(Stopped)) || s.Err() != nil {
		t.Errorf("a leaving node has skipped a phase or stopped: %v", s.Err())
	}
	s.Advance(Stopped)
	s.SetMemberErr(nil)
	if !errors.Is(s.Err(), ErrStopped) || !errors.Is(s.Facts().Member, ErrStopped) {
		t.Errorf("a stopped node reports %v and %v", s.Err(), s.Facts().Member)
	}
}

func TestFirstFailureIsKept(t *testing.T) {
	s, first := NewState(), errors.New("first")
	s.Fail(first)
	s.Fail(errors.New("second"))
	if s.Advance(Stopped); !errors.Is(s.Err(), first) || !syncutil.IsClosed(s.Failed()) {
		t.Errorf("got %v", s.Err())
	}
}

func TestReadiness(t *testing.T) {
	steps := map[string]func(*State){
		"catch-up": func(s *State) { s.SetMemberErr(nil) },
		"outage":   func(s *State) { s.SetMemberErr(errors.New("no leader")) },
		"hold":     func(s *State) { s.Hold(errors.New("migrating"), []string{"k"}) },
		"done":     func(s *State) { s.Hold(nil, nil) },
		"slow":     func(s *State) { s.SetSettlingFor("a voter") },
		"release":  (*State).Release,
		"leave":    func(s *State) { s.Advance(Leaving) },
	}
	for history, want := range map[string]string{
		"":                                 "not been started",
		"catch-up":                         "<nil>",
		"catch-up outage":                  "no leader",
		"catch-up leave":                   "<nil>",
		"leave catch-up":                   "before it was ready",
		"hold catch-up release":            "migrating",
		"hold catch-up done":               "update the voters",
		"hold catch-up done slow":          "waiting for a voter",
		"hold catch-up done release":       "<nil>",
		"hold done release catch-up":       "<nil>",
		"catch-up hold done leave release": "before it was ready",
	} {
		s := NewState()
		for step := range strings.FieldsSeq(history) {
			steps[step](s)
		}
		if got := fmt.Sprint(Readiness(s.Facts())); !strings.HasSuffix(got, want) {
			t.Errorf("%q: got %q, want %q", history, got, want)
		}
	}
}
