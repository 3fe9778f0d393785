package overlap

import (
	"time"

	"github.com/miwnode/miwnode/internal/clock"
)

// This file compares intervals measured on unsynchronized clocks. An instant is known only
// within bounds, and two runs count as overlapping only if they do for every instant within
// those bounds. Nothing here reads a clock.

// maxRoundTrips is how many round trips a clockMap remembers.
const maxRoundTrips = 8

// never is an instant that no clock reaches.
const never = time.Duration(1) << 62

// timeBounds is a range that definitely contains an instant.
type timeBounds struct{ lo, hi time.Duration }

func exactly(t time.Duration) timeBounds  { return timeBounds{t, t} }
func (s timeBounds) width() time.Duration { return s.hi - s.lo }
func (s timeBounds) mid() time.Duration   { return s.lo + s.width()/2 }

// roundTrip holds the timestamps of a request and its response.
type roundTrip struct {
	sent, received    time.Duration // the sender's clock
	arrived, answered time.Duration // the receiver's
}

// latest returns the last instant on the receiver's clock at which the sender's clock can have
// read t. It follows from the request being sent no later than it arrived.
func (x roundTrip) latest(t time.Duration) time.Duration {
	return x.arrived + (t - x.sent) + clock.Drift(t-x.sent)
}

// earliest returns the first such instant. It follows from the response being received no
// earlier than it was sent.
func (x roundTrip) earliest(t time.Duration) time.Duration {
	return x.answered + (t - x.received) - clock.Drift(t-x.received)
}

// clockMap maps the sender's clock to the receiver's, using recent round trips.
type clockMap struct {
	trips []roundTrip // oldest first
}

// add records a round trip. If x contradicts itself or the earlier ones, a clock has jumped:
// add then clears the map and returns false.
func (m *clockMap) add(x roundTrip) bool {
	if x.sent > x.received || x.arrived > x.answered || x.earliest(x.sent) > x.latest(x.sent) {
		m.trips = nil
		return false
	}
	for _, o := range m.trips {
		// The bounds are tightest between the two instants.
		if o.earliest(x.sent) > x.latest(x.sent) || x.earliest(x.received) > o.latest(x.received) {
			m.trips = nil
			return false
		}
	}
	if len(m.trips) == maxRoundTrips {
		m.trips = append(m.trips[:0], m.trips[1:]...)
	}
	m.trips = append(m.trips, x)
	return true
}

// covers reports whether a round trip began at or after t. Without one, a clock may have
// jumped unnoticed since the last round trip.
func (m *clockMap) covers(t time.Duration) bool {
	n := len(m.trips)
	return n > 0 && m.trips[n-1].sent >= t
}

// at returns the bounds of the sender's instant t on the receiver's clock. The map must not be
// empty.
func (m *clockMap) at(t time.Duration) timeBounds {
	s := timeBounds{-never, never}
	for _, x := range m.trips {
		s.lo, s.hi = max(s.lo, x.earliest(t)), min(s.hi, x.latest(t))
	}
	return s
}

// runInterval is what is known about the start and end of one run.
type runInterval struct {
	start timeBounds
	// until is an instant at which the run was still running, or its end if over is set.
	until timeBounds
	over  bool
	// final means that the interval will not change.
	final bool
}

// endedBefore reports whether s certainly ended before o started.
func (s runInterval) endedBefore(o runInterval) bool { return s.over && s.until.hi <= o.start.lo }

// limitsOverlap reports whether s is final and o is known to extend at least as far.
func (s runInterval) limitsOverlap(o runInterval) bool { return s.final && s.until.lo <= o.until.lo }

// comparison is the result of comparing two runs.
type comparison struct {
	certain     time.Duration // minimum overlap; if not positive, there may be none
	uncertainty time.Duration // how much longer the known intervals may overlap
	decided     bool          // no later report can change whether certain is positive
}

// compareIntervals computes how far two runs overlap.
func compareIntervals(a, b runInterval) comparison {
	var v comparison
	v.certain = min(a.until.lo, b.until.lo) - max(a.start.hi, b.start.hi)
	v.uncertainty = min(a.until.hi, b.until.hi) - max(a.start.lo, b.start.lo) - v.certain
	// Later reports may extend an interval that is not final. That cannot create an overlap if
	// the runs are disjoint, or if the interval that ends first is final.
	disjoint := a.endedBefore(b) || b.endedBefore(a)
	limited := a.limitsOverlap(b) || b.limitsOverlap(a)
	v.decided = v.certain > 0 || disjoint || limited
	return v
}

// gapBetween estimates the time from the end of one run to the start of the next.
func gapBetween(end, start timeBounds) time.Duration { return max(0, start.mid()-end.mid()) }
