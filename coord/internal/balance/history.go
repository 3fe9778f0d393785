// Package balance holds what the planner of a group remembers about measured loads. The assigner sees
// one moment. A History tells it where the workloads came from, which instances cannot keep up, and
// whether moves are worth trying. See "Measured loads" in coord/placement/DESIGN.md.
package balance

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/miwnode/miwnode/coord/internal/loads"
	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/fsm"
)

const (
	// reviewDelay is how long after a change the loads are reviewed. The other members report their
	// parts of a shift meanwhile, and a replacement joins in a deploy. A member that leaves, or whose
	// load changes by shiftFactor, starts the delay anew, until maxReviewDelay has passed.
	reviewDelay    = 30 * time.Second
	maxReviewDelay = 2 * time.Minute
	shiftFactor    = 1.5
	// If most of the load comes in bursts or batches, the loads are of different ages and less exact. An
	// instance must then exceed its due by burstyExcess for burstyDelay.
	burstyExcess = 0.6
	burstyDelay  = 30 * time.Minute
)

// History is the memory of one planner. The zero value is ready. It reads no clock, and is not
// safe for concurrent use.
type History struct {
	// homes holds the workloads that are not where weights alone would have placed them.
	homes map[string]home
	// behind holds the instances that cannot keep up, and the load that each reported when that was found.
	behind map[string]float64
	// reference holds the load of each workload when the last trial began or was judged.
	reference map[string]float64
	// overloaded holds the instances that had clearly more than their due at the last review, and since when.
	overloaded map[string]time.Time

	trials  []*trial // those that are still watched, oldest first
	backoff backoff

	last      snapshot  // of the previous call of Prepare
	changedAt time.Time // of the first change that has not been reviewed, or zero
	reviewAt  time.Time // of the next review, or zero if none is needed
}

// Input is what the planner knows besides the Problem.
type Input struct {
	Now     time.Time
	Changed bool // the group or its loads have changed since the previous call
	Joined  bool // an instance has yet to get its share, which need not wait
	Bursty  bool // see IsBursty
}

// IsBursty reports whether most of the group's load is reported in bursts or long batches.
func IsBursty(g *fsm.Group) bool {
	var bursty, total float64
	for w := range g.Workloads("") {
		total += w.Load.Rate
		if w.Load.BurstyFor > 0 {
			bursty += w.Load.Rate
		}
	}
	return bursty > total/2
}

// Step is what the planner should do after [History.Prepare].
type Step struct {
	Review bool      // the loads are due for a rebalancing
	Wait   bool      // a change has yet to be reviewed or measured, so nothing should be rebalanced
	Next   time.Time // when Prepare must be called again, or zero
	Behind []string  // the instances that have just been found not to keep up
}

// Prepare adds what h knows to p.
func (h *History) Prepare(p *placement.Problem, in Input) (step Step) {
	s := newSnapshot(p)
	if in.Changed && h.changedAt.IsZero() {
		h.changedAt, h.reviewAt = in.Now, in.Now.Add(reviewDelay)
	}
	if s.shiftedFrom(h.last) && in.Now.Sub(h.changedAt) < maxReviewDelay {
		h.reviewAt = in.Now.Add(reviewDelay)
	}
	first := h.last.instances == nil
	h.last = s
	h.setHomes(p)
	if first {
		h.inheritMoves(p, in.Now)
	}
	if step.Review = !h.reviewAt.IsZero() && !in.Now.Before(h.reviewAt); step.Review {
		step.Behind = h.review(in)
		h.changedAt, h.reviewAt = time.Time{}, time.Time{}
	}
	reviewed := h.changedAt.IsZero()
	tryAt, wanted := h.nextTrial(in)
	mayTry := reviewed && wanted && !in.Now.Before(tryAt)
	if reviewed && in.Now.Before(tryAt) {
		h.reviewAt = tryAt
	}
	settled := reviewed && h.openTrial() == nil
	step.Wait, step.Next = !settled && !in.Joined, h.reviewAt

	fillsNewcomer := in.Joined && !in.Bursty
	p.Waits = !mayTry && !fillsNewcomer
	for i := range p.Instances {
		_, p.Instances[i].Behind = h.behind[p.Instances[i].ID]
	}
	return step
}

// review draws the conclusions from the last snapshot, and returns the instances that it newly finds behind.
func (h *History) review(in Input) (found []string) {
	s := h.last
	suspects := h.judge(in.Now)
	if in.Bursty { // a trial could not tell whether they are slow
		suspects = append(suspects, s.light()...)
	}
	behind := make(map[string]float64)
	for id, load := range h.behind {
		// During a trial, an instance's load includes what its new workloads have measured elsewhere.
		if h.openTrial() != nil || !s.hasRecovered(id, load) {
			behind[id] = load
		}
	}
	for _, id := range suspects {
		if _, known := behind[id]; !known {
			behind[id] = s.instances[id].load
			found = append(found, id)
		}
	}
	overloaded := make(map[string]time.Time)
	limit := loads.StartExcess
	if in.Bursty {
		limit = burstyExcess
	}
	for _, id := range s.overloaded(limit) {
		overloaded[id] = cmp.Or(h.overloaded[id], in.Now)
	}
	h.behind, h.overloaded = behind, overloaded
	if steady := h.openTrial() == nil && len(found) == 0; steady && len(overloaded) == 0 {
		h.backoff.observe(s.excess())
	}
	return found
}

// judge returns the instances that the trials, or their workloads' earlier loads, show not to keep up.
func (h *History) judge(now time.Time) (behind []string) {
	s := h.last
	h.trials = slices.DeleteFunc(h.trials, func(t *trial) bool { return t.judged && len(t.received) == 0 })
	h.trials = slices.Delete(h.trials, 0, max(0, len(h.trials)-maxTrials))
	if h.openTrial() == nil {
		behind = s.fallen(h.reference)
		h.reference = s.completed(h.reference)
	}
	for _, t := range h.trials {
		switch {
		case t.judged:
			behind = append(behind, t.failed(s)...)
		case !now.Before(t.end):
			behind = append(behind, h.conclude(t, now)...)
		}
	}
	return behind
}

// conclude judges a trial that has ended, and returns the receivers whose moves must be undone.
func (h *History) conclude(t *trial, now time.Time) (failed []string) {
	s := h.last
	if t.erratic(s) {
		failed = slices.DeleteFunc(slices.Clone(s.order), func(id string) bool { return t.received[id] == 0 })
		clear(t.received)
		h.backoff.postpone(now)
	} else if failed = t.failed(s); len(failed) == 0 {
		h.backoff.judge(t.excess, s.excess())
	} else {
		h.backoff.fail(t.excess)
	}
	t.judged, h.reference = true, s.completed(nil)
	return failed
}

// openTrial returns the trial that has yet to be judged, or nil.
func (h *History) openTrial() *trial {
	if n := len(h.trials); n > 0 && !h.trials[n-1].judged {
		return h.trials[n-1]
	}
	return nil
}

// nextTrial returns the earliest time of the next trial, and whether the loads call for one then.
func (h *History) nextTrial(in Input) (at time.Time, wanted bool) {
	if t := h.openTrial(); t != nil {
		return t.end, false
	}
	excess := h.last.excess()
	if len(h.overloaded) == 0 || h.backoff.tolerates(excess) {
		return time.Time{}, false
	}
	at = h.backoff.next(excess)
	if lasting := slices.MinFunc(slices.Collect(maps.Values(h.overloaded)), time.Time.Compare).Add(burstyDelay); in.Bursty && lasting.After(at) {
		at = lasting
	}
	return at, true
}

// Record notes the moves of a plan for p, which is a result of Prepare with the same input. It returns when
// Prepare must be called again, or zero.
func (h *History) Record(p *placement.Problem, in Input, moves []placement.Move) time.Time {
	sizes := p.Loads()
	for _, m := range moves {
		home := p.Home[m.Workload]
		getsHomeAsOwner := m.To == home && m.Cause != placement.CauseRebalance
		if sizes == nil || m.To == placement.None || getsHomeAsOwner {
			continue
		}
		t := h.currentTrial(in.Now)
		t.extend(p.Workloads[m.Workload].Key, in.Now)
		if m.To != home {
			if optional := !p.Waits && !in.Joined; optional && t.excess == 0 {
				t.excess = h.last.excess()
				h.backoff.begin(t.excess, in)
			}
			h.noteAway(p, m.Workload)
			giver := m.From
			if giver == placement.None {
				giver = home
			}
			t.add(p.Instances[giver].ID, p.Instances[m.To].ID, sizes[m.Workload])
		}
		if h.changedAt.IsZero() {
			h.reviewAt = t.end
		}
	}
	return h.reviewAt
}

// inheritMoves begins a trial of the workloads that an earlier planner has moved away from home. That planner
// may have stopped before it could judge them.
func (h *History) inheritMoves(p *placement.Problem, now time.Time) {
	sizes := p.Loads()
	for w, owner := range p.Current {
		home := p.Home[w]
		if sizes == nil || owner == placement.None || home == placement.None || owner == home {
			continue
		}
		t := h.currentTrial(now)
		t.extend(p.Workloads[w].Key, now)
		t.add(p.Instances[home].ID, p.Instances[owner].ID, sizes[w])
	}
}

// currentTrial returns the open trial, and begins one if there is none.
func (h *History) currentTrial(now time.Time) *trial {
	if t := h.openTrial(); t != nil {
		return t
	}
	h.reference = h.last.completed(nil)
	t := newTrial(h.last.loads(), now)
	h.trials = append(h.trials, t)
	return t
}
