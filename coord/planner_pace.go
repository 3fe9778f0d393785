package coord

import "time"

const (
	// Limits of the pause between two planning passes.
	minPlanInterval = 20 * time.Millisecond
	maxPlanInterval = time.Second
	// planBurst is how much pause a planner may defer, so that one slow pass on a busy machine
	// does not delay the next hand-over.
	planBurst = 250 * time.Millisecond
)

// planPace limits the planning of a constantly changing group to a sixth of a core: each pass
// requires a pause of five times its duration.
type planPace struct {
	owed  time.Duration // the pause that was still required at ended
	ended time.Time     // end of the last pass
}

// next records a pass and returns the earliest time of the next one.
func (p *planPace) next(began, ended time.Time) time.Time {
	p.owed = max(0, p.owed-began.Sub(p.ended)) + min(5*ended.Sub(began), maxPlanInterval)
	p.ended = ended
	return ended.Add(max(minPlanInterval, p.owed-planBurst))
}
