package voters

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
)

// From any healthy state the plan comes to an end, and no zone then holds a majority unless the
// members leave no choice.
func TestPlan_SpreadsOverZones(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 3000 {
		target, zones, n := 3+2*r.IntN(3), 1+r.IntN(4), 4+r.IntN(9)
		voters := 1 + r.IntN(min(n, target+1))
		var fields []string
		for i, ordinal := range r.Perm(n) {
			fields = append(fields, fmt.Sprintf("%s-%d:z%d", map[bool]string{true: "P", false: "p"}[i < voters], ordinal, r.IntN(zones)))
		}
		s := stateOf(t, strings.Join(fields, " "))
		s.Target = target
		steps := planAll(s) // changes s.Members
		if len(strings.Fields(steps)) >= 20 || s.voters() != min(n, target) {
			t.Fatalf("%v, target %d: %s", fields, target, steps)
		}
		room, largest := 0, 0
		for z := range zones {
			room += min(s.Members.count(func(m Member) bool { return m.Zone == fmt.Sprint("z", z) }), target/2)
			largest = max(largest, s.Members.count(func(m Member) bool { return m.Voter && m.Zone == fmt.Sprint("z", z) }))
		}
		if room >= target && largest > target/2 {
			t.Fatalf("%v, target %d: a zone has %d voters after %s", fields, target, largest, steps)
		}
	}
}

// Whatever the state of the members, the plan comes to an end.
func TestPlan_Ends(t *testing.T) {
	r := rand.New(rand.NewPCG(3, 4))
	states := []string{"", "", "", "", "", ":down", ":gone", ":down:left", ":leaving", ":silent:leaving", ":ephemeral", ":slow"}
	for range 10000 {
		zones := [][]string{{""}, {":z1", ":z2", ":z3"}, {":z1", ":z2", ":z?", ""}}[r.IntN(3)]
		n := 2 + r.IntN(8)
		voters := 1 + r.IntN(n)
		var fields []string
		for i, ordinal := range r.Perm(n) {
			field := fmt.Sprint(map[bool]string{true: "P-", false: "p-"}[i < voters], ordinal, zones[r.IntN(len(zones))])
			if state := states[r.IntN(len(states))]; i > 0 || state == ":leaving" {
				field += state
			}
			fields = append(fields, field)
		}
		s := stateOf(t, strings.Join(fields, " "))
		s.Target = 3 + 2*r.IntN(3)
		if steps := planAll(s); len(strings.Fields(steps)) >= 20 {
			t.Fatalf("%v, target %d: %s", fields, s.Target, steps)
		}
	}
}
