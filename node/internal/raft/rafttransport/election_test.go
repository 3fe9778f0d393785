package rafttransport

import (
	"testing"
	"testing/synctest"
	"time"
)

func oneMinute() time.Duration { return time.Minute }

// Each of two grants passes its voter and then its candidate. In every order of those four steps,
// exactly one grant counts.
func TestTieBreaker_EveryOrder(t *testing.T) {
	other := map[string]string{"a": "b", "b": "a"}
	for _, order := range []string{"aabb", "abab", "abba", "baab", "baba", "bbaa"} {
		nodes := map[string]*tieBreaker{"a": {self: "a", window: oneMinute}, "b": {self: "b", window: oneMinute}}
		counts, at := map[string]bool{"a": true, "b": true}, map[string]string{"a": "b", "b": "a"}
		for _, step := range order {
			candidate := string(step)
			counts[candidate] = counts[candidate] && nodes[at[candidate]].allow(3, candidate, other[candidate])
			at[candidate] = candidate
		}
		if counts["a"] == counts["b"] {
			t.Errorf("order %s: the grants count as %v, want exactly one", order, counts)
		}
	}
}

func TestTieBreaker_DoesNotBlockElections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := &tieBreaker{self: "a", window: oneMinute}
		for i, step := range []struct {
			after            time.Duration
			term             uint64
			candidate, voter string
			want             bool
		}{
			{0, 3, "b", "a", true},
			{0, 3, "a", "c", true}, // another peer
			{0, 3, "a", "b", false},
			{0, 3, "b", "a", true},
			{0, 3, "a", "b", true}, // only once in a term
			{0, 4, "b", "a", true},
			{time.Minute, 4, "a", "b", true}, // after the window
			{0, 4, "b", "a", false},
		} {
			time.Sleep(step.after)
			if got := b.allow(step.term, step.candidate, step.voter); got != step.want {
				t.Errorf("step %d: %v, want %v", i, got, step.want)
			}
		}
	})
}
