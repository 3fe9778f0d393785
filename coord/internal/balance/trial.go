package balance

import (
	"math"
	"slices"
	"time"

	"github.com/miwnode/miwnode/internal/base/meter"
)

const (
	// trialTime is how long after moves their effect is judged.
	trialTime = meter.SettleTime * time.Second
	// maxTrialTime limits how far later moves can postpone that.
	maxTrialTime = 3 * trialTime
	// maxTrials is how many trials are watched after that. Some loads are reported late, and a receiver can slow down.
	maxTrials = 8

	// A receiver fails if its load is short by a fraction of what it received, and by shortfallOfLoad of
	// what it should have. The fraction is larger after the judgment, as the demand drifts.
	shortfallAtFirst = 0.15
	shortfallLater   = 0.4
	shortfallOfLoad  = 0.08

	// Loads are erratic if at least minJumps workloads change by jumpFactor within a trial, for no reason.
	minJumps   = 3
	jumpFactor = 2
)

// trial is a set of moves whose effect is measured together.
type trial struct {
	before   map[string]float64 // what each workload counted for
	excess   float64            // before the moves; 0 unless they were made only to reduce it
	received map[string]float64 // the load that left its home for each instance, unless that has failed
	gave     map[string]bool    // the instances that it came from
	moved    map[string]bool    // the workloads that have moved
	began    time.Time
	end      time.Time // when it is judged
	judged   bool
}

func newTrial(before map[string]float64, now time.Time) *trial {
	return &trial{began: now, before: before, received: make(map[string]float64), gave: make(map[string]bool), moved: make(map[string]bool)}
}

// extend postpones the judgment for a workload that moves now.
func (t *trial) extend(workload string, now time.Time) {
	t.moved[workload] = true
	t.end = t.began.Add(min(now.Sub(t.began)+trialTime, maxTrialTime))
}

func (t *trial) add(from, to string, load float64) {
	t.gave[from] = true
	t.received[to] += load
}

// erratic reports whether the workloads that the trial has left alone have jumped by more than it has
// moved. The loads then say nothing, either about the need for the moves or about their effect.
func (t *trial) erratic(s snapshot) bool {
	s.workloads = slices.DeleteFunc(slices.Clone(s.workloads), func(w workload) bool { return t.moved[w.key] || t.gave[w.owner] })
	_, trend := s.ratios(t.before)
	var jumps int
	var jumped, moved float64
	for _, w := range s.workloads {
		before, known := t.before[w.key]
		if expected := trend * before; known && max(w.load, expected) > jumpFactor*min(w.load, expected) {
			jumps++
			jumped += math.Abs(w.load - expected)
		}
	}
	for _, load := range t.received {
		moved += load
	}
	return moved > 0 && jumps >= minJumps && jumped > trend*moved
}

// failed returns the receivers whose loads have not risen by what they received, each only once. If the
// workloads that stayed with the givers have become lighter, as when the demand falls or when loads
// are times, the same is expected of the others.
func (t *trial) failed(s snapshot) (ids []string) {
	type change struct{ before, after float64 }
	var givers change
	receivers := make(map[string]change)
	for _, w := range s.workloads {
		before, known := t.before[w.key]
		switch c := receivers[w.owner]; {
		case !known:
		case t.received[w.owner] > 0:
			receivers[w.owner] = change{c.before + before, c.after + w.load}
		case t.gave[w.owner]:
			givers = change{givers.before + before, givers.after + w.load}
		}
	}
	trend, fraction := 1.0, shortfallAtFirst
	if givers.after < givers.before {
		trend = givers.after / givers.before
	}
	if t.judged {
		fraction = shortfallLater
	}
	for _, id := range s.order {
		c := receivers[id]
		if shortfall := trend*c.before - c.after; shortfall > trend*max(fraction*t.received[id], shortfallOfLoad*c.before) {
			ids = append(ids, id)
			delete(t.received, id)
		}
	}
	return ids
}
