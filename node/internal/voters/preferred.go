package voters

import (
	"strconv"
	"strings"
)

// MarkPreferred sets Member.Preferred for the members that a StatefulSet starts first: NAME-N
// with N below the floor, provided that NAME-0 is a member. Ephemeral members gain nothing by
// it, and neither does a floor of one.
func (s Cluster) MarkPreferred() {
	if s.Ephemeral || s.Floor < 2 {
		return
	}
	for _, zero := range s.Members {
		name, ok := strings.CutSuffix(zero.ID, "-0")
		for n := 0; ok && n < s.Floor; n++ {
			id := name + "-" + strconv.Itoa(n)
			for i := range s.Members {
				s.Members[i].Preferred = s.Members[i].Preferred || s.Members[i].ID == id
			}
		}
	}
}

// preferredVoter reports whether m is a preferred voter that has not asked to be removed.
func (m Member) preferredVoter() bool { return m.Preferred && m.Voter && !m.Remove }

// stopped reports whether m is stopping or has stopped gracefully.
func (m Member) stopped() bool { return m.Leaving || m.Left && !m.Reachable }

// keepsVote reports whether m is a preferred voter that keeps its vote although it is leaving or
// down. The aim is that the preferred members can elect a leader by themselves, in whatever
// order all members have stopped.
func (s Cluster) keepsVote(m Member) bool {
	if !s.Shrink || !m.preferredVoter() || !m.Leaving && !s.down(m) || m.AbsentFor >= s.ReapAfter || !s.needed(m) {
		return false
	}
	leader, _ := s.Member(s.Leader)
	// A learner replaces it only if the target leaves no room for both. A promotion must not
	// change the answer, or the next step could undo it.
	replaceable := s.Count(func(o Member) bool { return o.Voter || o.eligible() }) > s.Target
	return m.stopped() || leader.Leaving || m.UnreachableFor < s.FailTogetherAfter && !replaceable
}

// needed reports whether there are other preferred voters, but too few for a majority once m has
// been demoted and replaced. Of several that have stopped, the lowest IDs are needed.
func (s Cluster) needed(m Member) bool {
	size := min(s.Target, s.Count(func(o Member) bool { return o.Voter || o.willing() })-1)
	others := s.Count(func(o Member) bool { return o.preferredVoter() && o.ID != m.ID && (!o.stopped() || o.ID < m.ID) })
	return others <= size/2 && s.Count(Member.preferredVoter) > 1
}

// target returns the desired number of voters. While the last preferred member is stopping, that
// is no more than the preferred voters are a majority of.
func (s Cluster) target() int {
	if s.Any(func(m Member) bool { return m.Preferred && m.Reachable && !m.Leaving }) ||
		!s.Any(func(m Member) bool { return m.Leaving && s.keepsVote(m) }) {
		return s.Target
	}
	return min(s.Target, max(s.Floor, 2*s.Count(Member.preferredVoter)-1))
}

// blockedByKept reports whether the voters that keep their votes while they are down leave no
// majority after a demotion. Waiting does not change that.
func (s Cluster) blockedByKept() bool {
	down := s.Count(func(o Member) bool { return !o.Reachable && s.keepsVote(o) })
	return down > 0 && 2*down >= s.voters()-1
}
