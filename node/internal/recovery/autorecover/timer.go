package autorecover

import (
	"fmt"
	"time"
)

const (
	// MinWait is the shortest wait before a recovery, and the wait before a node bootstraps alone.
	MinWait = 45 * time.Second
	// maxGap is the longest time between two observations of one period. Time during which the
	// process was paused does not count as observed.
	maxGap = 20 * time.Second
	// maxSilence allows for the restart of a node that gives way.
	maxSilence = 7 * time.Second
)

// Timer measures for how long a condition has held without a change. The zero value is ready.
type Timer struct {
	fingerprint string
	since, last time.Time
}

// Observe records an observation, and returns the length of the current period.
func (t *Timer) Observe(holds bool, fingerprint string, now time.Time) time.Duration {
	switch {
	case !holds:
		*t = Timer{}
	case fingerprint != t.fingerprint || now.Sub(t.last) > maxGap:
		*t = Timer{fingerprint, now, now}
	default:
		t.last = now
	}
	return t.last.Sub(t.since)
}

// ObserveComplete returns how long surveys have had the same answer and passed CheckComplete, or 0 if s
// does not pass. A listed address that is silent for less than maxSilence does not restart the period,
// provided that the answer stays the same.
func (t *Timer) ObserveComplete(s Survey, now time.Time) time.Duration {
	complete, answer := s.CheckComplete() == nil, fmt.Sprint(s.Self.Answer)
	listedSilent := !complete && checkLookup(s.Self) == nil
	if listedSilent && answer == t.fingerprint && now.Sub(t.last) < maxSilence {
		return 0
	}
	return t.Observe(complete, answer, now)
}
