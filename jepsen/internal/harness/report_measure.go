package harness

import (
	"slices"
	"time"
)

// Measure is the distribution of one kind of duration.
type Measure struct {
	Name, What string
	Took       []time.Duration // sorted in ascending order
	// Bound is the guaranteed maximum, or 0 if there is no fixed one.
	Bound time.Duration
}

// Quantile returns the quantile for part, between 0 and 1. It returns 0 if there are no
// values.
func (m *Measure) Quantile(part float64) time.Duration {
	if len(m.Took) == 0 {
		return 0
	}
	return m.Took[min(int(part*float64(len(m.Took))), len(m.Took)-1)]
}

// Calls returns the latencies of successful client calls.
func (h *History) Calls() []Measure {
	all := []Measure{
		{Name: "acquire", What: "acquiring a lease"},
		{Name: "release", What: "releasing a lease"},
		{Name: "read", What: "a linearizable read of a lease"},
		{Name: "record", What: "recording a job execution, including retries"},
		{Name: "open", What: "opening a session"},
	}
	kinds := map[Kind]*Measure{KindAcquire: &all[0], KindRelease: &all[1], KindRead: &all[2], KindRecord: &all[3], KindOpen: &all[4]}
	for _, o := range h.Ops {
		if m := kinds[o.Kind]; m != nil && o.Outcome == OK {
			m.Took = append(m.Took, o.Return-o.Call)
		}
	}
	return present(all)
}

// Gaps returns the times between runs of wanted keys, grouped by the kind of gap. Each Bound
// applies to gaps with at most one cause, and includes an election.
func (h *History) Gaps() []Measure {
	b := h.Meta.Bounds
	all := make([]Measure, len(gapKinds))
	for i, k := range gapKinds {
		all[i] = Measure{Name: k.name, What: k.what, Bound: b.Slack + b.Election}
		if k.name == kindLost {
			all[i].Bound += b.TTL
		}
	}
	for _, g := range h.gaps() {
		if k := g.kind(); k != nil && !g.Old.Own && !g.New.Own {
			i := slices.IndexFunc(all, func(m Measure) bool { return m.Name == k.name })
			all[i].Took = append(all[i].Took, g.Length())
		}
	}
	return present(all)
}

func present(all []Measure) []Measure {
	for i := range all {
		slices.Sort(all[i].Took)
	}
	return slices.DeleteFunc(all, func(m Measure) bool { return len(m.Took) == 0 })
}
