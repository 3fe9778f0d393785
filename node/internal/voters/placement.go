package voters

import (
	"cmp"
	"slices"
)

// score rates a set of voters; lower is better. Promotions, swaps and demotions all minimize it.
// A swap lowers it strictly, so swaps come to an end.
type score struct {
	// exposed is the number of votes beyond what the cluster can lose with one zone. A voter
	// without a zone always counts, since it may share any.
	exposed int
	// ordinary is the number of voters that are not preferred. It counts only if exposed is equal.
	ordinary int
}

func (a score) compare(b score) int { return cmp.Or(a.exposed-b.exposed, a.ordinary-b.ordinary) }

func (s Cluster) score(voters []Member) (sc score) {
	for i, m := range voters {
		if m.Zone == "" || inZone(voters[:i], m.Zone) >= (s.Target-1)/2 {
			sc.exposed++
		}
		if !m.Preferred {
			sc.ordinary++
		}
	}
	return sc
}

func inZone(members []Member, zone string) (n int) {
	for _, m := range members {
		if m.Zone == zone {
			n++
		}
	}
	return n
}

func with(members []Member, m Member) []Member { return append(slices.Clip(members), m) }

func without(members []Member, m Member) []Member {
	return slices.DeleteFunc(slices.Clone(members), func(o Member) bool { return o.ID == m.ID })
}

// first orders true before false.
func first(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	}
	return 1
}

// bestToPromote returns the learner that gives the best score. Among equals it prefers the zone
// with the fewest staying voters, then the lowest ID.
func (s Cluster) bestToPromote(learners []Member) Member {
	staying := s.where(s.Staying)
	return slices.MinFunc(learners, func(a, b Member) int {
		return cmp.Or(s.score(with(staying, a)).compare(s.score(with(staying, b))),
			inZone(staying, a.Zone)-inZone(staying, b.Zone), cmp.Compare(a.ID, b.ID))
	})
}

// bestToDemote returns the voter without which the score is best. Among equals it spares the
// leader, and prefers the zone with the most staying voters.
func (s Cluster) bestToDemote(voters []Member) Member {
	staying := s.where(s.Staying)
	return slices.MinFunc(voters, func(a, b Member) int {
		return cmp.Or(s.score(without(staying, a)).compare(s.score(without(staying, b))),
			first(a.ID != s.Leader, b.ID != s.Leader), inZone(staying, b.Zone)-inZone(staying, a.Zone))
	})
}

// zonesKnown reports whether the leader knows the zone of every voter, or that it has none.
func (s Cluster) zonesKnown() bool {
	return !s.Any(func(m Member) bool { return m.Voter && m.ZoneUnknown })
}

// improvers returns the learners that would improve the score in place of some voter. There are
// none while a voter is missing, unhealthy or leaving.
func (s Cluster) improvers() []Member {
	voters := s.where(func(m Member) bool { return m.Voter })
	if !s.Shrink || len(voters) != s.Target || !s.zonesKnown() || slices.ContainsFunc(voters, func(m Member) bool { return !m.Healthy() || m.Leaving }) {
		return nil
	}
	now, zoned := s.score(voters), inZone(voters, "") == 0
	return s.where(func(l Member) bool {
		spreads := now.exposed > 0 && zoned && l.Zone != ""
		return l.willing() && !l.ZoneUnknown && (spreads || l.Preferred) &&
			slices.ContainsFunc(voters, func(v Member) bool { return s.score(with(without(voters, v), l)).compare(now) < 0 })
	})
}
