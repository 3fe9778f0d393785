package voters

import (
	"slices"
	"testing"
	"time"
)

func TestOutages(t *testing.T) {
	for name, tt := range map[string]struct {
		at   func(second int) Member
		want []int // the seconds at which it is reported
	}{
		"fails and is demoted": {func(s int) Member { return Member{Voter: s < 1, UnreachableFor: time.Duration(s) * time.Second} }, []int{2}},
		"stops and is demoted": {func(s int) Member { return Member{Voter: s < 1, Left: true, UnreachableFor: time.Hour} }, nil},
		"starts slowly":        {func(s int) Member { return Member{Voter: true, Left: s < 5, UnreachableFor: time.Hour} }, []int{300}},
		"lags":                 {func(s int) Member { return Member{Voter: true, Reachable: true, CaughtUp: s > 130} }, []int{60, 120}},
		"learner":              {func(int) Member { return Member{UnreachableFor: time.Hour} }, nil},
	} {
		outages := Outages{}
		var got []int
		for s := range 330 {
			if due, _ := outages.Update(Cluster{FailAfter: 2 * time.Second, Members: []Member{tt.at(s)}}, time.Unix(int64(s), 0)); len(due) > 0 {
				got = append(got, s)
			}
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("%s: reported at %v, want %v", name, got, tt.want)
		}
	}
}
