package voters

import "testing"

func TestFaults_Usable(t *testing.T) {
	link := func(from, to string) Fault { return Fault{Reporter: from, Voter: to, Link: true} }
	for _, test := range []struct {
		faults Faults
		want   int
	}{
		{nil, 5},
		{Faults{{Reporter: "a", Voter: "x"}, link("x", "a")}, 5},
		{Faults{{Reporter: "a", Voter: "b"}, link("c", "b")}, 4},
		{Faults{link("a", "e"), link("b", "e"), link("c", "e")}, 4},
		{Faults{link("e", "a"), link("e", "b")}, 4},
		{Faults{link("a", "b"), link("c", "d")}, 3},
	} {
		if got := test.faults.Usable([]string{"a", "b", "c", "d", "e"}); got != test.want {
			t.Errorf("%+v: got %d, want %d", test.faults, got, test.want)
		}
	}
}

func TestDialBacks_Successor(t *testing.T) {
	cutOff, weak := DialBack{Failures: 2, Reason: "timeout", CanLead: true}, DialBack{Failures: 2}
	for name, test := range map[string]struct {
		failing DialBacks
		want    string
	}{
		"both followers":    {DialBacks{"b": cutOff, "c": cutOff}, "b"},
		"one and a learner": {DialBacks{"b": cutOff, "x": cutOff}, ""},
		"a single failure":  {DialBacks{"b": cutOff, "c": {Failures: 1, Reason: "timeout"}}, ""},
		"one cannot lead":   {DialBacks{"b": weak, "c": cutOff}, "c"},
		"neither can lead":  {DialBacks{"b": weak, "c": weak}, ""},
	} {
		if got := test.failing.Successor([]string{"a", "b", "c"}); got != test.want {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}
