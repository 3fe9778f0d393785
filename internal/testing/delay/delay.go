// Package delay makes goroutines late in a simulation.
//
// Computation takes no time in a synctest bubble, so no goroutine falls behind a timer by itself.
// [Instrument] therefore inserts calls of [At], which sometimes sleeps, into copies of the source
// files. Package replay builds a simulation with those copies if it has the flag -delays.
package delay

import (
	"fmt"
	"hash/crc32"
	"io"
	"math"
	"math/rand/v2"
	"time"
)

const (
	// Longest is the longest delay.
	Longest = 3 * time.Second
	// longestAtDeadline is the longest delay in deadlineFuncs. Several in a row fit into the margin
	// of a lease.
	longestAtDeadline = 10 * time.Millisecond
	// After a delay, a site has none for spacing times as long, up to maxSpacing. A busy loop would
	// otherwise make no progress.
	spacing    = 10
	maxSpacing = 5 * time.Second
)

// timeouts are common in the product. A delay of about that length races with the timeout's action.
var timeouts = []time.Duration{100 * time.Millisecond, 500 * time.Millisecond, time.Second, 2 * time.Second}

// active is global because instrumented code has no way to receive it. It needs no lock: exact mode
// runs one seed in a process, and does not preempt.
var active *Injector

// An Injector chooses the delays of one seed.
type Injector struct {
	seed  uint64
	log   io.Writer
	sites map[string]*site
	count int
}

// site is the state of one call of At in the source.
type site struct {
	rng    *rand.Rand
	chance float64   // of a delay; 0 for most sites
	next   time.Time // no delay begins earlier
}

// Start enables the delays of the seed in the first bubble of the process. Each is written to log as it begins.
func Start(seed int64, log io.Writer) *Injector {
	active = &Injector{seed: uint64(seed), log: log, sites: map[string]*site{}}
	return active
}

// Stop disables the delays, if any, and waits for those in progress. A simulation calls it before
// its bubble ends.
func Stop() {
	if active != nil {
		active = nil
		time.Sleep(Longest)
	}
}

// Count returns the number of delays so far.
func (in *Injector) Count() int { return in.count }

// At sometimes sleeps, for at most limit. It never does while the goroutine holds a mutex, which
// would also delay the goroutines that enforce deadlines.
func At(name string, limit time.Duration) {
	if active == nil || !canSleep() {
		return
	}
	now := time.Now()
	if d := active.draw(name, now, limit); d > 0 {
		active.count++
		fmt.Fprintf(active.log, "%s delay of %v at %s\n", Timestamp(now), d, name)
		time.Sleep(d)
	}
}

// Before is [At] within an expression. It returns v.
func Before[T any](name string, limit time.Duration, v T) T {
	At(name, limit)
	return v
}

// Timestamp formats a time in a bubble as the log of delays does: in minutes and seconds since its start.
func Timestamp(t time.Time) string { return t.UTC().Format("04:05.000") }

// draw returns the delay for one visit of a site, which is usually 0.
func (in *Injector) draw(name string, now time.Time, limit time.Duration) time.Duration {
	s := in.sites[name]
	if s == nil {
		s = &site{rng: rand.New(rand.NewPCG(in.seed, uint64(crc32.ChecksumIEEE([]byte(name)))))}
		// One site in 4, 7 or 10 is slow. A race needs some goroutines to be on time.
		if s.rng.Uint64N(4+in.seed%3*3) == 0 {
			s.chance = []float64{0.05, 0.3, 1}[s.rng.IntN(3)]
		}
		in.sites[name] = s
	}
	if now.Before(s.next) || s.rng.Float64() >= s.chance {
		return 0
	}
	d := min(s.duration(), limit)
	s.next = now.Add(min(spacing*d, maxSpacing))
	return d
}

// duration draws the length of a delay. Half are close to one of the timeouts.
func (s *site) duration() time.Duration {
	if s.rng.IntN(2) == 0 {
		return s.upTo(Longest)
	}
	return timeouts[s.rng.IntN(len(timeouts))] - 3*time.Millisecond + s.upTo(100*time.Millisecond)
}

// upTo draws a duration from 1 ms to most, uniformly on a logarithmic scale.
func (s *site) upTo(most time.Duration) time.Duration {
	return time.Duration(1000*math.Pow(float64(most.Milliseconds()), s.rng.Float64())) * time.Microsecond
}
