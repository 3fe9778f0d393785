package worker

import (
	"fmt"
	"testing"
	"time"
)

// orderOf returns the instances in the order in which they would drive a worker's load.
func orderOf(id string, members []candidate) []string {
	order := make([]string, len(members))
	for _, m := range members {
		if n := rank(id, m.instance, members); n >= 0 {
			order[n] = m.instance
		}
	}
	return order
}

func mate(instance string, takes, provides bool) candidate {
	return candidate{instance: instance, available: takes, provides: provides}
}

func threeMembers() []candidate {
	return []candidate{mate("a", true, true), mate("b", true, true), mate("c", true, true)}
}

// The first, second and third instance in rank each act on a load at the right time.
func TestDecide(t *testing.T) {
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	ago := func(d time.Duration) time.Time { return now.Add(-d) }
	order := orderOf("w1", threeMembers())
	for _, tt := range []struct {
		name string
		s    loadStatus
		want [3]string
	}{
		{"driven", loadStatus{driven: true, undrivenSince: ago(time.Hour)}, [3]string{"await", "await", "await"}},
		{"driven, though asked", loadStatus{driven: true, requestedHere: true, undrivenSince: now}, [3]string{"await", "await", "await"}},
		{"found", loadStatus{undrivenSince: now}, [3]string{"drive", "await 500ms", "await 1s"}},
		{"created elsewhere", loadStatus{justRequested: true, undrivenSince: now}, [3]string{"await 100ms", "await 600ms", "await 1.1s"}},
		{"created elsewhere, not yet driven", loadStatus{justRequested: true, undrivenSince: ago(100 * time.Millisecond)}, [3]string{"drive", "await 500ms", "await 1s"}},
		{"asked", loadStatus{requestedHere: true, justRequested: true, undrivenSince: now}, [3]string{"drive", "drive", "drive"}},
		{"free for long", loadStatus{undrivenSince: ago(time.Minute)}, [3]string{"drive", "drive", "drive"}},
	} {
		for i, self := range order {
			if got := said(decide("w1", self, threeMembers(), tt.s, now))(now); got != tt.want[i] {
				t.Errorf("%s, number %d: %s, want %s", tt.name, i+1, got, tt.want[i])
			}
		}
	}
}

// said formats a decision.
func said(m loadAction, at time.Time) func(now time.Time) string {
	return func(now time.Time) string {
		words := [...]string{"await", "drive", "give up"}
		if m == actionWait && !at.IsZero() {
			return fmt.Sprint("await ", at.Sub(now))
		}
		return words[m]
	}
}

// Only suitable members drive a load or give it up.
func TestDecide_Members(t *testing.T) {
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	waited := loadStatus{undrivenSince: now.Add(-time.Minute), unprovidedSince: now.Add(-29 * time.Second)}
	enough := loadStatus{undrivenSince: now.Add(-time.Minute), unprovidedSince: now.Add(-30 * time.Second)}
	free := loadStatus{undrivenSince: now}
	for _, tt := range []struct {
		name    string
		members []candidate
		self    string
		s       loadStatus
		want    string
	}{
		{"one provides", []candidate{mate("a", true, false), mate("b", true, true)}, "b", free, "drive"},
		{"the other does not", []candidate{mate("a", true, false), mate("b", true, true)}, "a", free, "await"},
		{"the one that provides drains", []candidate{mate("a", true, false), mate("b", false, true)}, "b", free, "await"},
		{"no member", []candidate{mate("a", true, true)}, "x", free, "await"},
		{"no provider: not yet", []candidate{mate("a", true, false), mate("b", true, false)}, "a", waited, "await 1s"},
		{"no provider: the first gives up", []candidate{mate("a", true, false), mate("b", true, false)}, "a", enough, "give up"},
		{"no provider: not the second", []candidate{mate("a", true, false), mate("b", true, false)}, "b", enough, "await"},
		{"no provider: the first drains", []candidate{mate("a", false, false), mate("b", true, false)}, "b", enough, "give up"},
		{"no provider: all drain", []candidate{mate("a", false, false), mate("b", false, false)}, "a", enough, "give up"},
	} {
		if got := said(decide("w1", tt.self, tt.members, tt.s, now))(now); got != tt.want {
			t.Errorf("%s: %s, want %s", tt.name, got, tt.want)
		}
	}
}

// Loads are spread over the instances, which all agree on each load's order.
func TestRank_SpreadsLoads(t *testing.T) {
	firsts := make(map[string]int)
	for i := range 3000 {
		order := orderOf(fmt.Sprintf("w%024d", i), threeMembers())
		seen := map[string]bool{order[0]: true, order[1]: true, order[2]: true}
		if len(seen) != 3 || seen[""] {
			t.Fatalf("order %q", order)
		}
		firsts[order[0]]++
	}
	for _, m := range threeMembers() {
		if n := firsts[m.instance]; n < 900 || n > 1100 {
			t.Errorf("%s is first for %d of 3000 workers", m.instance, n)
		}
	}
}
