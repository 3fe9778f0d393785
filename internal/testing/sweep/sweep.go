// Package sweep shortens a test that runs many combinations of parameters.
package sweep

import (
	"fmt"
	"slices"
	"testing"
)

// Cases runs every case of a sweep. With -short it runs only a sample, in which each value of each
// parameter occurs at least once.
type Cases struct{ pending []testCase }

type testCase struct {
	values []string
	run    func()
}

// Add runs a case, or with -short leaves it to Finish. Parameters are compared as fmt prints them.
// Leave out a seed or a repetition, so that the sample has only the first.
func (s *Cases) Add(parameters []any, run func()) {
	if !testing.Short() {
		run()
		return
	}
	c := testCase{run: run}
	for i, p := range parameters {
		c.values = append(c.values, fmt.Sprintf("%d=%v", i, p))
	}
	s.pending = append(s.pending, c)
}

// Finish runs the sample. It always picks the case with the most values that have not run yet.
func (s *Cases) Finish() {
	// The sample must not depend on the order of a map.
	slices.SortStableFunc(s.pending, func(a, b testCase) int { return slices.Compare(a.values, b.values) })
	for len(s.pending) > 0 {
		next := slices.MaxFunc(s.pending, func(a, b testCase) int { return len(a.values) - len(b.values) })
		next.run()
		covered := slices.Clone(next.values)
		for i, c := range s.pending {
			s.pending[i].values = slices.DeleteFunc(c.values, func(v string) bool { return slices.Contains(covered, v) })
		}
		s.pending = slices.DeleteFunc(s.pending, func(c testCase) bool { return len(c.values) == 0 })
	}
}
