// Package latency stretches a node's timeouts while live peers respond slowly, because they are
// distant or because either process is short of CPU.
//
// Only responses that arrive are measured, so the silence of a dead peer stretches nothing. No
// lease deadline is ever stretched: the timeouts decide only when to retry and when to elect.
package latency

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/platform/runqueue"
)

const (
	// A delay counts for one to two windows.
	window = 5 * time.Second
	// delayFactor is how many times the recent delay a timeout allows for.
	delayFactor = 3
	// maxSpread is how much the delays of a busy peer vary.
	maxSpread = 4
	// holdLimit is how long Hold has an effect after the last long delay.
	holdLimit = time.Minute
)

// Meter tracks the recent delays of one node. A nil Meter stretches nothing.
type Meter struct {
	// Tolerated is the part of a timeout that already allows for delays. Limit is the most
	// that a timeout is stretched by.
	Tolerated, Limit time.Duration
	// OnChange is called when a measurement has changed the result of Stretch. It may be nil.
	OnChange func()

	extra atomic.Int64 // a time.Duration

	mu                   sync.Mutex
	all, local, learners peak
	lastLong             time.Time     // when a delay within maxSpread of the peak was last observed
	measured             time.Duration // the last measurement of Run
	waited               time.Duration // its wait in the run queue

	remembered    []rememberedDelay // none covers another
	leaderChanged time.Time
}

// peak is the longest recent delay.
type peak struct {
	current, previous time.Duration
	since             time.Time // when the current window began
}

// add records a delay, and returns the peak.
func (p *peak) add(d time.Duration, now time.Time) time.Duration {
	if age := now.Sub(p.since); age >= 2*window {
		*p = peak{since: now}
	} else if age >= window {
		*p = peak{previous: p.current, since: p.since.Add(window)}
	}
	p.current = max(p.current, d)
	return max(p.current, p.previous)
}

// Series filters the delays of one peer. One or two long ones are pauses or partitions that have
// ended, and say nothing about the next.
type Series struct {
	last  [2]time.Duration
	ended time.Time // when the newer of them did
}

// Next records a delay that ends now, and returns the longest of the last three, up to maxSpread
// times the shortest. It returns 0 for one that overlaps the previous, since one pause explains both.
// A delay that begins long after the previous one starts a new series.
func (s *Series) Next(d time.Duration, now time.Time) time.Duration {
	switch gap := now.Add(-d).Sub(s.ended); {
	case gap < 0:
		return 0
	case gap > maxSpread*d:
		s.last = [2]time.Duration{}
	}
	delay := min(max(d, s.last[0], s.last[1]), maxSpread*min(d, s.last[0], s.last[1]))
	s.last, s.ended = [2]time.Duration{d, s.last[0]}, now
	return delay
}

// Limit records that the delay is now at most d, so that longer ones before it no longer count.
func (s *Series) Limit(d time.Duration) {
	s.last = [2]time.Duration{min(s.last[0], d), min(s.last[1], d)}
}

// Run measures the scheduling delay of the process until ctx is done. It calls changed after each
// measurement, and when one turns out to be long.
func (m *Meter) Run(ctx context.Context, changed func()) {
	runqueue.Watch(ctx, changed, func(wait, late time.Duration) {
		m.mu.Lock()
		sustained := min(m.measured, max(wait, late)) // a timer that is late once shows a pause
		m.measured, m.waited = max(wait, late), wait
		m.local.add(sustained, time.Now())
		m.mu.Unlock()
		m.Observe(max(wait, sustained))
		changed()
	})
}

// ObservePeer is Observe for a peer that the quorum may depend on. The delay of any other counts only
// for ExtraForIO and Inherited, because in a fleet some learner would always be slow.
func (m *Meter) ObservePeer(delay time.Duration, mayVote bool) {
	if mayVote || m == nil {
		m.Observe(delay)
		return
	}
	m.Remember(delay, rememberFor)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.learners.add(delay, time.Now())
}

// ExtraForIO returns what the timeouts of a connection to any peer are stretched by.
func (m *Meter) ExtraForIO() time.Duration {
	if m == nil {
		return 0
	}
	m.mu.Lock()
	learners := m.learners.add(0, time.Now())
	m.mu.Unlock()
	return max(m.Extra(), m.ExtraFor(max(learners, m.Inherited())))
}

// VoterDelay returns the longest recent delay of the nodes that the quorum may depend on.
func (m *Meter) VoterDelay() time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.all.add(0, time.Now())
}

// Observe records a delay.
func (m *Meter) Observe(delay time.Duration) {
	if m != nil {
		m.Remember(delay, rememberFor)
		m.stretchFor(delay)
	}
}

func (m *Meter) stretchFor(delay time.Duration) {
	m.mu.Lock()
	longest := m.all.add(delay, time.Now())
	if delay >= longest/maxSpread {
		m.lastLong = time.Now()
	}
	extra := int64(m.ExtraFor(longest))
	changed := m.extra.Swap(extra) != extra
	m.mu.Unlock()
	if changed && m.OnChange != nil {
		m.OnChange()
	}
}

// Hold keeps the current stretch from expiring for another window, up to holdLimit.
func (m *Meter) Hold() {
	if m == nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if now := time.Now(); now.Sub(m.lastLong) < holdLimit {
		m.all.add(m.all.add(0, now), now)
	}
}

// ExtraFor returns what a timeout is stretched by for a delay.
func (m *Meter) ExtraFor(delay time.Duration) time.Duration {
	return min(max(0, delayFactor*delay-m.Tolerated), m.Limit)
}

// SchedulingDelay returns how long goroutines of this process have recently waited for a CPU.
func (m *Meter) SchedulingDelay() time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.local.add(0, time.Now())
}

// MaxSchedulingDelay is like SchedulingDelay, but also counts a wait that has not been repeated or
// has not ended yet.
func (m *Meter) MaxSchedulingDelay() time.Duration {
	delay := m.SchedulingDelay()
	m.mu.Lock()
	defer m.mu.Unlock()
	if runqueue.Long() {
		return max(delay, m.waited, runqueue.Waiting())
	}
	return delay
}

// Extra returns what the timeout for one round trip is stretched by now.
func (m *Meter) Extra() time.Duration {
	if m == nil {
		return 0
	}
	return max(time.Duration(m.extra.Load()), m.ExtraFor(runqueue.Waiting()))
}

// Stretch returns the timeout for one round trip, given the one that suits a fast cluster.
func (m *Meter) Stretch(timeout time.Duration) time.Duration { return timeout + m.Extra() }

// Slow reports whether timeouts are stretched, or a long wait for the CPU is being measured.
func (m *Meter) Slow() bool { return m.Extra() > 0 || runqueue.Long() }

// Refresh measures the scheduling delay now. Call it before acting on an expired timeout: the
// application may have become busy since the last measurement.
func (m *Meter) Refresh() { m.Observe(runqueue.Yield()) }

// WithTimeout returns a context that is cancelled with cause after a number of round trips. It
// also allows for delays that are measured meanwhile.
func (m *Meter) WithTimeout(parent context.Context, trips int, each time.Duration, cause error) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(parent)
	start := time.Now()
	left := func() time.Duration { return time.Duration(trips)*m.Stretch(each) - time.Since(start) }
	timer := time.AfterFunc(left(), func() {
		for m.Refresh(); left() > 0; m.Refresh() {
			if syncutil.Sleep(ctx, left()) != nil {
				return
			}
		}
		cancel(cause)
	})
	return ctx, func() {
		timer.Stop()
		cancel(nil)
	}
}
