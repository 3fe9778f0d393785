package rivals

import (
	"slices"
	"testing"
	"time"
)

// withTimelines returns clusters with state and a leader that have every order of beginning, stopping
// and resuming.
func withTimelines(id string) (all []*State) {
	timelines := []*Timeline{nil}
	for began := int64(1); began <= 5; began++ {
		timelines = append(timelines, &Timeline{BeganMs: began})
		for stopped := began; stopped <= 5; stopped++ {
			timelines = append(timelines, &Timeline{BeganMs: began, StoppedMs: stopped})
			for resumed := stopped + 1; resumed <= 6; resumed++ {
				timelines = append(timelines, &Timeline{BeganMs: began, StoppedMs: stopped, ResumedMs: resumed})
			}
		}
	}
	for _, timeline := range timelines {
		for _, served := range []time.Duration{time.Minute, month} {
			s := at(id, "a b c")
			s.HasLeader, s.HasState, s.HasGranted, s.ServedMs, s.Timeline = true, true, true, served.Milliseconds(), timeline
			all = append(all, s)
		}
	}
	return all
}

func TestTimelines_LeaveOneWinner(t *testing.T) {
	others := withTimelines("b")
	for _, a := range withTimelines("a") {
		for _, b := range others {
			fail := func(why string) { t.Fatalf("%s:\na: %v\nb: %v", why, a, b) }
			ofB, _ := observe(a, b, time.Second)
			if ofA, _ := observe(b, a, time.Second); ofA.Beaten == ofB.Beaten || replaces(a, b) && !ofB.Beaten {
				fail("the wrong cluster is beaten")
			}
			a.Defeated, b.Defeated = []string{"b"}, nil
			if ofB.Beaten && !LosesTo(b, a) || replaces(b, a) && LosesTo(b, a) {
				fail("a single win has the wrong effect")
			}
			if b.Defeated = []string{"a"}; LosesTo(a, b) == LosesTo(b, a) {
				fail("two wins do not make one loser")
			}
		}
	}
}

// The later cluster ranks above the former, that above the third, and the third above the later.
func TestTimelines_ThreeClustersDoNotAllLose(t *testing.T) {
	var all []*State
	for i, timeline := range []*Timeline{{BeganMs: 3}, nil, {BeganMs: 1, StoppedMs: 2}} {
		s := at(string(rune('a'+i)), "a b c")
		s.HasLeader, s.HasState, s.ServedMs, s.Timeline = true, true, int64(i+1), timeline
		all = append(all, s)
	}
	var beaten []string
	for i, self := range all {
		x, y := all[(i+1)%3], all[(i+2)%3]
		responses := map[string][]*State{x.ClusterId: {x}, y.ClusterId: {y}}
		for id, o := range Assess(self, responses, Assess(self, responses, nil, time.Unix(1, 0)), time.Unix(2, 0)) {
			if o.Beaten {
				beaten = append(beaten, id)
			}
		}
	}
	if !slices.Equal(beaten, []string{"c", "a"}) {
		t.Errorf("beaten: %v", beaten)
	}
}

func TestMergeTimelines(t *testing.T) {
	up, down, downLater := &Timeline{BeganMs: 1}, &Timeline{BeganMs: 1, StoppedMs: 2}, &Timeline{BeganMs: 1, StoppedMs: 5}
	resumed := &Timeline{BeganMs: 1, StoppedMs: 3, ResumedMs: 4}
	for _, c := range [][3]*Timeline{{up, down, up}, {down, downLater, downLater}, {resumed, downLater, resumed}, {up, resumed, resumed}, {down, nil, nil}} {
		if got := mergeTimelines(c[:2]); got != c[2] || mergeTimelines([]*Timeline{c[1], c[0]}) != got {
			t.Errorf("%v and %v: got %v", c[0], c[1], got)
		}
	}
}
