// Package meter measures the load of a workload.
package meter

import (
	"math"
	"sync/atomic"
	"time"
)

// Interval is the time between two samples.
const Interval = 10 * time.Second

// Counter adds up load. The zero value is ready, and safe for concurrent use.
type Counter struct {
	sum  atomic.Uint64 // the bits of a float64
	used atomic.Bool
}

// Add adds n, unless it is negative or not finite.
func (c *Counter) Add(n float64) {
	if !(n >= 0 && n <= math.MaxFloat64) {
		return
	}
	if !c.used.Load() {
		c.used.Store(true)
	}
	for {
		old := c.sum.Load()
		if c.sum.CompareAndSwap(old, math.Float64bits(math.Float64frombits(old)+n)) {
			return
		}
	}
}

// Used reports whether Add has ever accepted a number, even 0.
func (c *Counter) Used() bool { return c.used.Load() }

// Take returns the sum since the previous call. It is finite.
func (c *Counter) Take() float64 { return min(math.Float64frombits(c.sum.Swap(0)), math.MaxFloat64) }
