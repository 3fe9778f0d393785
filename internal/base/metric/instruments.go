package metric

import (
	"slices"
	"sync"
	"time"

	dto "github.com/prometheus/client_model/go"
)

// Histogram counts durations in buckets of seconds. It is safe for concurrent use.
type Histogram struct {
	desc   Desc
	bounds []float64

	mu     sync.Mutex
	counts []uint64 // of each bucket alone; the last has no bound
	sum    float64
}

// NewHistogram returns a histogram whose bounds begin at first and grow by factor.
func NewHistogram(name, help string, first, factor float64, buckets int) *Histogram {
	h := &Histogram{desc: Desc{name: name, help: help, kind: dto.MetricType_HISTOGRAM}, counts: make([]uint64, buckets+1)}
	for bound := first; len(h.bounds) < buckets; bound *= factor {
		h.bounds = append(h.bounds, bound)
	}
	return h
}

// Observe counts d.
func (h *Histogram) Observe(d time.Duration) {
	bucket, _ := slices.BinarySearch(h.bounds, d.Seconds())
	h.mu.Lock()
	defer h.mu.Unlock()
	h.counts[bucket]++
	h.sum += d.Seconds()
}

// Collect reports the histogram.
func (h *Histogram) Collect(s Scrape) {
	h.mu.Lock()
	counts, out := slices.Clone(h.counts), &dto.Histogram{SampleSum: new(h.sum)}
	h.mu.Unlock()
	var total uint64
	for i, bound := range h.bounds {
		total += counts[i]
		out.Bucket = append(out.Bucket, &dto.Bucket{UpperBound: &bound, CumulativeCount: new(total)})
	}
	out.SampleCount = new(total + counts[len(h.bounds)])
	s.add(&h.desc, &dto.Metric{Histogram: out})
}

// Counts has one counter for each value of a label. It is safe for concurrent use, and the zero
// value has no counters.
type Counts struct {
	mu     sync.Mutex
	counts map[string]uint64
}

// Add increases the counter of a label value. Adding 0 creates its series.
func (c *Counts) Add(label string, n uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.counts == nil {
		c.counts = map[string]uint64{}
	}
	c.counts[label] += n
}

// Collect reports the counters as the series of d, which must have one label.
func (c *Counts) Collect(s Scrape, d *Desc) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for label, n := range c.counts {
		s.Add(d, float64(n), label)
	}
}
