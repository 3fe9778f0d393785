package meter_test

import (
	"math"
	"sync"
	"testing"

	"github.com/miwnode/miwnode/internal/base/meter"
)

// period is a rate that lasts for some seconds.
type period struct{ rate, seconds float64 }

func TestMeter(t *testing.T) {
	for _, c := range []struct {
		name    string
		meter   meter.Meter
		periods []period
		want    float64 // -1 = not known
		bursty  bool
	}{
		{"too young", meter.Meter{}, []period{{5, 80}}, -1, false},
		{"the catch-up is ignored", meter.Meter{}, []period{{500, 30}, {5, 60}}, 5, false},
		{"continues at once", meter.Resume(7, 0), nil, 7, false},
		{"a rise is held back", meter.Resume(1, 0), []period{{1, 30}, {50, 80}}, 1, false},
		{"a rise replaces the average", meter.Resume(1, 0), []period{{1, 30}, {50, 90}}, 50, false},
		{"so does a fall", meter.Resume(50, 0), []period{{50, 30}, {1, 90}}, 1, false},
		{"a burst is averaged", meter.Resume(1, 0), []period{{1, 30}, {11, 60}, {1, 10}}, 1.98, false},
		{"a small change is followed slowly", meter.Resume(10, 0), []period{{10, 30}, {15, 600}}, 13.18, false},
		{"the gap between bursts is no fall", meter.Meter{}, []period{{0, 450}, {15, 60}, {0, 420}}, 1, true},
		{"nor is it for the next owner", meter.Resume(2, 900), []period{{0, 930}}, 1, true},
		{"a bursty workload can become busy", meter.Resume(2, 900), []period{{40, 120}}, 40, false},
	} {
		// The result depends little on the time between samples.
		for _, step := range []float64{10, 2} {
			m := c.meter
			for _, p := range c.periods {
				for range int(p.seconds / step) {
					m.Add(p.rate, step)
				}
			}
			got := m.Average
			if !m.Known() {
				got = -1
			}
			if math.Abs(got-c.want) > 0.02*math.Abs(c.want) || (m.BurstyFor() > 0) != c.bursty {
				t.Errorf("%s, every %v s: got %+v, want %v", c.name, step, m, c.want)
			}
		}
	}
}

func TestCounter(t *testing.T) {
	var c meter.Counter
	for _, n := range []float64{-1, math.NaN(), math.Inf(1), math.Inf(-1)} {
		if c.Add(n); c.Used() || c.Take() != 0 {
			t.Errorf("%v was accepted", n)
		}
	}
	if c.Add(0); !c.Used() {
		t.Error("0 was ignored")
	}
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for range 10_000 {
				c.Add(0.5)
			}
		})
	}
	first := c.Take()
	wg.Wait()
	if sum := first + c.Take(); sum != 40_000 {
		t.Errorf("got %v, want 40000", sum)
	}
	c.Add(math.MaxFloat64)
	if c.Add(math.MaxFloat64); c.Take() != math.MaxFloat64 {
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
