package meter_test

import (
	"math"
	"slices"
	"sync"
	"testing"

	"github.com/miwnode/miwnode/internal/base/meter"
)

// period is a rate that lasts for some seconds.
type period struct{ rate, seconds float64 }

// Rates with a special meaning.
const (
	silent   = -1 // nothing is reported
	neighbor = -2 // the member gets another workload
)

func resumed(rate float64, burstyFor uint32) (m meter.Meter) {
	m.Resume(rate, burstyFor)
	return m
}

func TestMeter(t *testing.T) {
	for _, c := range []struct {
		name    string
		meter   meter.Meter
		periods []period
		want    float64 // -1 = not known
		bursty  bool
	}{
		{"too young", meter.Meter{}, []period{{5, 80}}, -1, false},
		{"the catch-up is ignored", meter.Meter{}, []period{{500, 30}, {5, 70}}, 5, false},
		{"continues at once", resumed(7, 0), nil, 7, false},
		{"a costly restart is ignored", resumed(1, 0), []period{{5, 300}, {1, 10}}, 1, false},
		{"a rise is held back", resumed(1, 0), []period{{1, 310}, {50, 80}}, 1, false},
		{"a rise replaces the average", resumed(1, 0), []period{{1, 310}, {50, 90}}, 50, false},
		{"so does a fall", resumed(50, 0), []period{{50, 310}, {1, 90}}, 1, false},
		{"a burst is averaged", resumed(1, 0), []period{{1, 310}, {11, 60}, {1, 10}}, 1.98, false},
		{"a small change is followed slowly", resumed(10, 0), []period{{10, 310}, {15, 600}}, 13.18, false},
		{"but quickly after a move", resumed(10, 0), []period{{10, 310}, {neighbor, 0}, {7, 300}}, 7, false},
		{"the gap between bursts is no fall", meter.Meter{}, []period{{0, 450}, {15, 60}, {0, 420}}, 1, true},
		{"nor is it for the next owner", resumed(2, 900), []period{{0, 1200}}, 1, true},
		{"a bursty workload can become busy", resumed(2, 900), []period{{40, 400}}, 40, false},
		{"no report is no load", meter.Meter{}, []period{{silent, 600}}, -1, false},
		{"silence keeps the load", resumed(7, 0), []period{{silent, 3590}}, 7, false},
		{"for an hour", resumed(7, 0), []period{{silent, 3600}}, -1, false},
		{"a batch counts for its whole time", meter.Meter{}, []period{{silent, 1190}, {120, 10}, {silent, 600}}, 1, true},
		{"batches stay batches when they grow", resumed(1, 900), slices.Repeat([]period{{silent, 590}, {600, 10}}, 3), 10, true},
		{"a silent workload can become busy", resumed(7, 0), []period{{silent, 20_000}, {40, 100}}, 40, false},
	} {
		m := c.meter
		for _, p := range c.periods {
			if p.rate == neighbor {
				m.SetNeighbors(1)
			}
			for range int(p.seconds / 10) {
				if p.rate == silent {
					m.Skip(10)
				} else {
					m.Add(10*p.rate, 10)
				}
			}
		}
		got := m.Average
		if !m.Known() {
			got = -1
		}
		if math.Abs(got-c.want) > 0.02*math.Abs(c.want) || (m.BurstyFor() > 0) != c.bursty {
			t.Errorf("%s: got %+v, want %v", c.name, m, c.want)
		}
	}
}

func TestCounter(t *testing.T) {
	var c meter.Counter
	for _, n := range []float64{-1, math.NaN(), math.Inf(1), math.Inf(-1)} {
		if c.Add(n); c.Reported() || c.Take() != nil {
			t.Errorf("%v was accepted", n)
		}
	}
	if c.Add(0); !c.Reported() || *c.Take() != 0 || c.Take() != nil {
		t.Error("0 was not reported exactly once")
	}
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for range 10_000 {
				c.Add(0.5)
			}
		})
	}
	c.Add(0)
	first := *c.Take()
	wg.Wait()
	c.Add(0)
	if sum := first + *c.Take(); sum != 40_000 {
		t.Errorf("got %v, want 40000", sum)
	}
	c.Add(math.MaxFloat64)
	if c.Add(math.MaxFloat64); *c.Take() != math.MaxFloat64 {
		t.Error("the sum has overflowed")
	}
}

func BenchmarkCounter_Add(b *testing.B) {
	var c meter.Counter
	b.RunParallel(func(pb *testing.PB) {
		for pb.Next() {
			c.Add(1)
		}
	})
}
