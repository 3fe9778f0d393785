package latency

import (
	"slices"
	"time"
)

// Only a leader measures every member, and a delay can be measured only with timeouts that already
// allow for it. So every node remembers the delay of the slowest member, and uses it while the leader
// changes. At other times a slow learner does not affect the followers.
const (
	// rememberFor is how long a delay is remembered after some node has measured it.
	rememberFor = time.Minute
	// inheritFor is how long a new leader may take to connect to a slow member and measure it.
	inheritFor = 30 * time.Second
)

// rememberedDelay is a delay that this node or another has measured.
type rememberedDelay struct {
	delay   time.Duration
	expires time.Time
}

// covers reports whether r makes o redundant.
func (r rememberedDelay) covers(o rememberedDelay) bool {
	return r.delay >= o.delay && !r.expires.Before(o.expires)
}

// Remember records a delay that expires after remaining. It subtracts the time that a report of it may
// have been in transit, so that nodes cannot prolong a delay by passing it to each other.
func (m *Meter) Remember(delay, remaining time.Duration) {
	if m.ExtraFor(delay) == 0 {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	r := rememberedDelay{delay, time.Now().Add(min(remaining, rememberFor) - min(delay, m.Limit)/2)}
	if !slices.ContainsFunc(m.remembered, func(o rememberedDelay) bool { return o.covers(r) }) {
		m.remembered = append(slices.DeleteFunc(m.remembered, func(o rememberedDelay) bool { return r.covers(o) || time.Until(o.expires) <= 0 }), r)
	}
}

// Remembered returns the remembered delays, each with the time until it expires.
func (m *Meter) Remembered() map[time.Duration]time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	remaining := make(map[time.Duration]time.Duration)
	for _, r := range m.remembered {
		if left := time.Until(r.expires); left > 0 {
			remaining[r.delay] = left
		}
	}
	return remaining
}

// LeaderChanging records that the leader is lost, new, or about to change.
func (m *Meter) LeaderChanging() {
	if m == nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.leaderChanged = time.Now()
}

// Confirm stretches the timeouts on evidence that is too weak for Observe, such as one slow response
// of a voter. The delay is capped at Inherited, and is not remembered.
func (m *Meter) Confirm(delay time.Duration) {
	if delay = min(delay, m.Inherited()); delay > 0 {
		m.stretchFor(delay)
	}
}

// Inherited returns the longest remembered delay for some time after LeaderChanging, and otherwise 0.
func (m *Meter) Inherited() (delay time.Duration) {
	if m == nil {
		return 0
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, r := range m.remembered {
		if time.Since(m.leaderChanged) < inheritFor && time.Until(r.expires) > 0 {
			delay = max(delay, r.delay)
		}
	}
	return delay
}
