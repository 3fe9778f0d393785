package runreport

import (
	"bytes"
	"encoding/json"
	"slices"
	"testing"
)

type fakeLease struct{ lost bool }

func (*fakeLease) Key() string   { return "k" }
func (*fakeLease) Token() uint64 { return 7 }
func (l *fakeLease) Valid() bool { return !l.lost }

func TestReporter(t *testing.T) {
	var out bytes.Buffer
	r, l := New(&out), &fakeLease{}
	r.Run(l, func() {
		r.Tick()
		l.lost = true
	})
	r.Run(l, func() { t.Error("work started under a lost lease") })
	var kinds []string
	byKind := map[string]Message{}
	for dec := json.NewDecoder(&out); dec.More(); {
		var m Message
		if err := dec.Decode(&m); err != nil {
			t.Fatal(err)
		}
		kinds, byKind[m.Kind] = append(kinds, m.Kind), m
	}
	if want := []string{Start, Alive, Invalid, Stop}; !slices.Equal(kinds, want) {
		t.Errorf("%v, want %v", kinds, want)
	}
	if got, want := byKind[Invalid].At, byKind[Alive].At; got != want {
		t.Errorf("last valid at %v, want the tick at %v", got, want)
	}
}
