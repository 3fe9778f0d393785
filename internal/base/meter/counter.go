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
	// bits holds the sum as a float64. Its sign bit is set by every Add, which tells a report of 0 from none.
	bits atomic.Uint64
}

// Add adds n, unless it is negative or not finite.
func (c *Counter) Add(n float64) {
	if !(n >= 0 && n <= math.MaxFloat64) {
		return
	}
	for {
		old := c.bits.Load()
		sum := math.Abs(math.Float64frombits(old)) + n
		if c.bits.CompareAndSwap(old, math.Float64bits(-sum)) {
			return
		}
	}
}

// Reported reports whether Add has accepted a number, even 0, since the last Take.
func (c *Counter) Reported() bool { return c.bits.Load() != 0 }

// Take returns the sum since the previous call, which is finite. It returns nil if nothing was reported.
func (c *Counter) Take() *float64 {
	bits := c.bits.Swap(0)
	if bits == 0 {
		return nil
	}
	return new(min(math.Abs(math.Float64frombits(bits)), math.MaxFloat64))
}
