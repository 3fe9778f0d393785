package clustertime

import (
	"slices"
	"time"
)

// Tolerance is how far a wall clock may be from the cluster's time before it counts as wrong.
const Tolerance = time.Second

// origin identifies a wall clock by its Unix time at the instant 0 of this node's boot clock.
// Unlike a reading, it stays the same until that clock is set.
type origin = time.Duration

// estimate returns the origin of a peer's clock that showed wall at some instant between sent and
// received. The delay never makes clocks that agree appear to differ. If they do differ, the
// estimate errs toward an earlier time, so that nothing is due too soon.
func estimate(wall int64, sent, received time.Duration, own origin) origin {
	earliest, latest := origin(wall)-received, origin(wall)-sent
	if nearest := min(max(own, earliest), latest); (nearest - own).Abs() <= Tolerance {
		return nearest
	}
	return earliest
}

// median returns the median of clocks. Of two in the middle it returns the one that is nearer to
// hint or, if hint is nil, the earlier one. tied reports that those two disagree.
func median(clocks []origin, hint *origin) (m origin, tied bool) {
	sorted := slices.Sorted(slices.Values(clocks))
	early, late := sorted[(len(sorted)-1)/2], sorted[len(sorted)/2]
	tied = (late - early).Abs() > Tolerance
	if hint != nil && (late-*hint).Abs() < (early-*hint).Abs() {
		return late, tied
	}
	return early, tied
}

// comparison holds the clocks of one round of requests.
type comparison struct {
	own     origin
	peers   map[string]origin // by node ID
	hint    *origin           // the cluster's time according to a peer, or nil
	missing int               // peers that did not respond
}

// result is a comparison and the cluster's time that follows from it. It is immutable.
type result struct {
	comparison
	cluster origin
	tied    bool
}

// alone reports whether there is no other clock to compare with.
func (c comparison) alone() bool { return len(c.peers) == 0 && c.missing == 0 }

// decide returns the result of c, given the previous one, which may be nil. It returns nil if
// the cluster's time is unknown and the missing peers could settle it, unless guess is set.
func (c comparison) decide(previous *result, guess bool) *result {
	clocks := []origin{c.own}
	for _, peer := range c.peers {
		clocks = append(clocks, peer)
	}
	hint := c.hint
	if previous != nil {
		hint = &previous.cluster
	}
	r := &result{comparison: c}
	r.cluster, r.tied = median(clocks, hint)
	agreeing := 0
	for _, clock := range clocks {
		if (clock - r.cluster).Abs() <= Tolerance {
			agreeing++
		}
	}
	switch {
	case c.missing == 0, 2*agreeing > len(clocks)+c.missing:
	case agreeing == len(clocks) && agreeing > 1 && guess:
	case hint != nil:
		r.cluster = *hint
	case !guess:
		return nil
	}
	return r
}
