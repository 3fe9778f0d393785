package harness_test

import (
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// TestFaultSetSelection ensures that names are validated, and that the default is all sets.
func TestFaultSetSelection(t *testing.T) {
	all, err := harness.ChooseFaultSets(nil)
	if err != nil {
		t.Fatal(err)
	}
	if got, want := strings.Join(harness.FaultSetNames(all), " "), "partition kill pause restart slow-network full-disk step-down drain replace scale hang starve http"; got != want {
		t.Errorf("%s, want %s", got, want)
	}
	for _, p := range all {
		if len(p.Faults) == 0 || p.What == "" {
			t.Errorf("%s has %d faults and the description %q", p.Name, len(p.Faults), p.What)
		}
	}
	some, err := harness.ChooseFaultSets([]string{"pause", "scale", "kill", "pause"})
	if err != nil || !slices.Equal(harness.FaultSetNames(some), []string{"pause", "scale", "kill"}) {
		t.Errorf("%v, %v", harness.FaultSetNames(some), err)
	}
	if _, err := harness.ChooseFaultSets([]string{"flood"}); err == nil || !strings.Contains(err.Error(), `"flood"`) || !strings.Contains(err.Error(), "partition") {
		t.Errorf("%v: want an error that lists the valid names", err)
	}
}

// TestBalancedSchedule ensures that a seed determines the schedule, that all fault sets occur
// equally often, and that all faults end in time.
func TestBalancedSchedule(t *testing.T) {
	all := harness.FaultSets()
	nodes := []string{"n1", "n2", "n3"}
	const length = 10 * time.Minute
	steps := harness.BalancedSchedule(7, all, nodes, length)
	if !reflect.DeepEqual(steps, harness.BalancedSchedule(7, all, nodes, length)) {
		t.Error("the same seed gave different schedules")
	}
	if reflect.DeepEqual(steps, harness.BalancedSchedule(8, all, nodes, length)) {
		t.Error("different seeds gave the same schedule")
	}
	of := map[string]string{}
	for _, p := range all {
		for _, f := range p.Faults {
			of[f.Name] = p.Name
		}
	}
	if !slices.ContainsFunc(steps, func(s harness.Step) bool { return s.Fault == "short-pause" }) {
		t.Error("no short pause")
	}
	seen := map[string]int{}
	for _, s := range steps {
		seen[of[s.Fault]]++
		if s.Fault == "short-pause" && (s.For < 500*time.Millisecond || s.For > 3*time.Second) {
			t.Errorf("%v: want 0.5s to 3s", s)
		}
		if s.At >= length || s.At+s.For > length+time.Second {
			t.Errorf("%v lasts beyond %v", s, length)
		}
	}
	for _, p := range all {
		if n, each := seen[p.Name], len(steps)/len(all); n < each || n > each+1 {
			t.Errorf("%s occurs %d times in %d steps", p.Name, n, len(steps))
		}
	}
}
