package rivals

import (
	"strings"
	"testing"
	"time"
)

// at describes a healthy cluster whose node has the address id.
func at(id, join string) *State {
	return &State{ClusterId: id, OwnAddrs: []string{id}, JoinAddrs: strings.Fields(join), Full: true, HasLeader: true, Active: true}
}

// observe returns the result of two checks that are d apart.
func observe(self, other *State, d time.Duration) (*Other, time.Time) {
	now := time.Unix(1, 0)
	first, second := Combine(self, []*State{other}), Combine(self, []*State{other})
	first.Continue(self, nil, now)
	second.Continue(self, first, now.Add(d))
	return second, now.Add(d)
}

func TestRival(t *testing.T) {
	for _, c := range []struct {
		name, a, b string
		after      time.Duration
		want       bool
	}{
		{"one name", "a b", "a b", 0, true},
		{"lists of the others", "b c", "a c", 0, true},
		{"one-sided", "a b", "b", time.Hour, false},
		{"swapped addresses", "a b x", "a b y", time.Minute, false},
		{"lists that differ for good", "a b x", "a b y", 2 * time.Minute, true},
	} {
		a, b := at("a", c.a), at("b", c.b)
		for _, pair := range [][2]*State{{a, b}, {b, a}} {
			if o, now := observe(pair[0], pair[1], c.after); o.Rival(now) != c.want {
				t.Errorf("%s, seen from %s: want %v", c.name, pair[0].ClusterId, c.want)
			}
		}
	}
}

// Whatever their states, two clusters never both win or both serve, and one wins if both have a
// leader.
func TestOneWinner(t *testing.T) {
	state := func(id string, bits int) *State {
		s := at(id, "a b")
		s.Full, s.HasLeader, s.Active, s.LastToken = bits&1 != 0, bits&2 != 0, bits&4 != 0, uint64(bits>>3)
		s.NoQuorum = !s.HasLeader
		return s
	}
	for i := range 16 * 16 {
		a, b := state("a", i/16), state("b", i%16)
		ofB, now := observe(a, b, time.Second)
		ofA, _ := observe(b, a, time.Second)
		both := a.HasLeader && b.HasLeader
		switch {
		case ofA.Beaten && ofB.Beaten, both && !ofA.Beaten && !ofB.Beaten:
			t.Errorf("%v and %v: beaten %v and %v", a, b, ofA.Beaten, ofB.Beaten)
		case a.Full && !b.Full && ofA.Beaten:
			t.Errorf("%v beats %v", b, a)
		case both && !ofB.Blocks(a, false, now) && !ofA.Blocks(b, false, now):
			t.Errorf("%v and %v both serve", a, b)
		}
		if early, _ := observe(a, b, time.Millisecond); early.Beaten {
			t.Errorf("%v beats %v before the ranks have settled", a, b)
		}
	}
}

func TestLosesTo(t *testing.T) {
	a, b := at("a", ""), at("b", "")
	b.Defeated = []string{"a"}
	if !LosesTo(a, b) || LosesTo(b, a) {
		t.Error("the recorded win does not decide")
	}
	a.Defeated = []string{"b"}
	if LosesTo(a, b) || !LosesTo(b, a) {
		t.Error("the lower ID does not decide between two recorded wins")
	}
}
