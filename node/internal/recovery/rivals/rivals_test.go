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
	responses := map[string][]*State{other.ClusterId: {other}}
	return Assess(self, responses, Assess(self, responses, nil, now), now.Add(d))[other.ClusterId], now.Add(d)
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

func TestRanksMustSettle(t *testing.T) {
	if early, _ := observe(at("a", "a b"), at("b", "a b"), time.Millisecond); early.Beaten {
		t.Error("a cluster wins before the ranks have settled")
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
