package server

import (
	"slices"
	"testing"
	"time"
)

func TestCPUReadings(t *testing.T) {
	for name, c := range map[string]struct {
		skipped      bool
		totals, want []time.Duration
	}{
		"rising":                {false, []time.Duration{3, 5, 5, 9}, []time.Duration{3, 2, 0, 4}},
		"a child missed once":   {false, []time.Duration{100, 10, 104, 106}, []time.Duration{100, 0, 4, 2}},
		"a child lost for good": {false, []time.Duration{100, 10, 12, 14}, []time.Duration{100, 0, 0, 2}},
		"enabled by a reload":   {true, []time.Duration{100, 102}, []time.Duration{0, 2}},
	} {
		r := cpuReadings{skipped: c.skipped}
		var got []time.Duration
		for _, total := range c.totals {
			got = append(got, r.add(total))
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: got %d, want %d", name, got, c.want)
		}
	}
}
