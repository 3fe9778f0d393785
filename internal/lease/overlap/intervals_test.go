package overlap

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/clock"
)

// skewedClock is a clock with a rate and an offset, read at true instants.
type skewedClock struct {
	rate   float64
	offset time.Duration
}

func (c skewedClock) at(t time.Duration) time.Duration {
	return c.offset + time.Duration(float64(t)*c.rate)
}

func randomClock(r *rand.Rand) skewedClock {
	return skewedClock{rate: 0.975 + 0.05*r.Float64(), offset: time.Duration(r.Int64N(int64(100*time.Hour))) - 50*time.Hour}
}

// upTo is a random duration below d.
func upTo(r *rand.Rand, d time.Duration) time.Duration { return time.Duration(r.Int64N(int64(d))) }

// tripAt is a message that leaves at the true instant t.
func tripAt(r *rand.Rand, from, to skewedClock, t time.Duration) (x roundTrip, over time.Duration) {
	arrived := t + upTo(r, 50*time.Millisecond)
	answered := arrived + upTo(r, 20*time.Millisecond)
	over = answered + upTo(r, 50*time.Millisecond)
	return roundTrip{sent: from.at(t), arrived: to.at(arrived), answered: to.at(answered), received: from.at(over)}, over
}

// For any offsets, delays and clock rates within 5%, the bounds contain the true instant, and
// are no wider than the round trip plus the drift since.
func TestIntervals_BoundsContainTrueTime(t *testing.T) {
	for seed := range uint64(300) {
		r := rand.New(rand.NewPCG(seed, 1))
		from, to := randomClock(r), randomClock(r)
		var m clockMap
		now := time.Hour
		for range 30 {
			sent := now
			x, over := tripAt(r, from, to, now)
			if !m.add(x) {
				t.Fatalf("seed %d: a contradiction where there is none", seed)
			}
			if !m.covers(x.sent) || m.covers(x.sent+1) {
				t.Fatalf("seed %d: a trip covers what came before it, and no more", seed)
			}
			for range 5 {
				at := sent - upTo(r, 3*time.Second)
				got, want := m.at(from.at(at)), to.at(at)
				if want < got.lo-2 || want > got.hi+2 { // rounding
					t.Fatalf("seed %d: %v is mapped to %v..%v, truly %v", seed, from.at(at), got.lo, got.hi, want)
				}
				if limit := 130*time.Millisecond + 2*clock.Drift(sent-at+200*time.Millisecond); got.width() > limit {
					t.Fatalf("seed %d: %v before the trip the span is %v wide, want at most %v", seed, sent-at, got.width(), limit)
				}
			}
			now = over + upTo(r, 2*time.Second)
		}
		if len(m.trips) > maxRoundTrips {
			t.Fatalf("%d trips are kept, want at most %d", len(m.trips), maxRoundTrips)
		}
	}
}

// A clock jump larger than a round trip is detected and clears the map.
func TestIntervals_JumpIsFound(t *testing.T) {
	for seed := range uint64(300) {
		r := rand.New(rand.NewPCG(seed, 2))
		from, to := randomClock(r), randomClock(r)
		var m clockMap
		now := time.Hour
		for range 5 {
			x, over := tripAt(r, from, to, now)
			m.add(x)
			now = over + time.Second
		}
		jump := time.Second + upTo(r, time.Hour)
		if seed%2 == 0 {
			jump = -jump
		}
		from.offset += jump
		x, over := tripAt(r, from, to, now)
		// That the sender's clock went back shows in nothing but the map.
		if m.add(x) || len(m.trips) != 0 {
			t.Fatalf("seed %d: a jump by %v goes unseen", seed, jump)
		}
		now = over + time.Second
		if x, _ = tripAt(r, from, to, now); !m.add(x) || len(m.trips) != 1 {
			t.Fatalf("seed %d: the map did not restart after a jump", seed)
		}
	}
}

// Impossible round trips are rejected.
func TestIntervals_ImpossibleTrips(t *testing.T) {
	const s = time.Second
	for name, x := range map[string]roundTrip{
		"back before it left":       {sent: 2 * s, received: s, arrived: 10 * s, answered: 10 * s},
		"answered before it came":   {sent: s, received: 2 * s, arrived: 11 * s, answered: 10 * s},
		"longer there than between": {sent: s, received: 2 * s, arrived: 10 * s, answered: 12 * s},
	} {
		var m clockMap
		if m.add(x) {
			t.Errorf("%s: taken", name)
		}
	}
}

// A reported overlap is real and at least as long as reported, and an overlap longer than the
// uncertainty is found.
func TestIntervals_Compare(t *testing.T) {
	bounds := func(r *rand.Rand, at, doubt time.Duration) timeBounds {
		lo := at - upTo(r, doubt)
		return timeBounds{lo, at + upTo(r, doubt)}
	}
	found, apart := 0, 0
	for seed := range uint64(20_000) {
		r := rand.New(rand.NewPCG(seed, 3))
		const doubt = 50 * time.Millisecond
		run := func() (start, end time.Duration, s runInterval) {
			start = upTo(r, time.Second)
			end = start + upTo(r, time.Second)
			s = runInterval{start: bounds(r, start, doubt), until: bounds(r, end, doubt), over: true, final: true}
			switch r.IntN(3) {
			case 0: // still seen running some time before its end
				at := start + upTo(r, end-start+1)
				s.until, s.over, s.final = bounds(r, at, doubt), false, false
			case 1: // never heard of again
				at := start + upTo(r, end-start+1)
				s.until, s.over = bounds(r, at, doubt), false
			}
			return start, end, s
		}
		s1, e1, a := run()
		s2, e2, b := run()
		truth := min(e1, e2) - max(s1, s2)
		f, g := compareIntervals(a, b), compareIntervals(b, a)
		if f != g {
			t.Fatalf("seed %d: %+v one way, %+v the other", seed, f, g)
		}
		if f.certain > 0 && truth < f.certain {
			t.Fatalf("seed %d: certain %v, truly %v", seed, f.certain, truth)
		}
		if f.certain > 0 && !f.decided || f.uncertainty < 0 {
			t.Fatalf("seed %d: %+v", seed, f)
		}
		if a.over && b.over {
			if !f.decided || truth > f.certain+f.uncertainty {
				t.Fatalf("seed %d: %+v of two that are over, truly %v", seed, f, truth)
			}
			if truth > 4*doubt && f.certain <= 0 {
				t.Fatalf("seed %d: an overlap by %v goes unseen", seed, truth)
			}
		}
		if f.certain > 0 {
			found++
		} else if f.decided {
			apart++
		}
	}
	if found < 1000 || apart < 1000 {
		t.Errorf("%d overlaps, %d apart: the test shows too little", found, apart)
	}
}

// A comparison is decided only if no later report can change it.
func TestIntervals_DecisionIsFinal(t *testing.T) {
	at := func(ms int64) timeBounds { return exactly(time.Duration(ms) * time.Millisecond) }
	for name, tc := range map[string]struct {
		a, b    runInterval
		certain time.Duration
		decided bool
	}{
		"both run":               {runInterval{start: at(0), until: at(50)}, runInterval{start: at(20), until: at(40)}, 20 * time.Millisecond, true},
		"the second just began":  {runInterval{start: at(0), until: at(50)}, runInterval{start: at(20), until: at(20)}, 0, false},
		"apart":                  {runInterval{start: at(0), until: at(10), over: true, final: true}, runInterval{start: at(10), until: at(10)}, 0, true},
		"the first may go on":    {runInterval{start: at(0), until: at(10)}, runInterval{start: at(20), until: at(40)}, -10 * time.Millisecond, false},
		"the first is lost":      {runInterval{start: at(0), until: at(10), final: true}, runInterval{start: at(20), until: at(40)}, -10 * time.Millisecond, true},
		"seen past the other":    {runInterval{start: at(0), until: timeBounds{10, 30}, over: true, final: true}, runInterval{start: timeBounds{5, 20}, until: at(40)}, -10, true},
		"not seen past it yet":   {runInterval{start: at(0), until: timeBounds{10, 30}, over: true, final: true}, runInterval{start: timeBounds{5, 20}, until: timeBounds{5, 20}}, -15, false},
		"by the smallest amount": {runInterval{start: at(0), until: exactly(11), over: true, final: true}, runInterval{start: exactly(10), until: at(40)}, 1, true},
	} {
		if f := compareIntervals(tc.a, tc.b); f.certain != tc.certain || f.decided != tc.decided {
			t.Errorf("%s: %+v, want certain %v, decided %t", name, f, tc.certain, tc.decided)
		}
	}
	if g := gapBetween(timeBounds{10, 20}, timeBounds{40, 60}); g != 35 {
		t.Errorf("gap %v, want 35ns", g)
	}
	if g := gapBetween(timeBounds{10, 20}, timeBounds{5, 15}); g != 0 {
		t.Errorf("gap %v of spans that cross, want 0", g)
	}
}
