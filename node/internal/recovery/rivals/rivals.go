package rivals

import (
	"cmp"
	"slices"
	"time"

	"github.com/miwnode/miwnode/node/nodepb"
)

// State describes a cluster as one of its nodes sees it.
type State = nodepb.ClusterState

// staleLimit is longer than a DNS answer is expected to stay stale.
const staleLimit = 45 * time.Second

// settleTime is how long a cluster must rank higher to win. The ranks change while clusters
// start, and each could otherwise see the other at its lowest.
const settleTime = 400 * time.Millisecond

// overlap counts the elements of a that are in b.
func overlap(a, b []string) (n int) {
	for _, addr := range a {
		if slices.Contains(b, addr) {
			n++
		}
	}
	return n
}

func subset(a, b []string) bool { return overlap(a, b) == len(a) }

// finds reports whether the join names of a lead to the cluster of b.
func finds(a, b *State) bool {
	return overlap(a.JoinAddrs, b.OwnAddrs)+overlap(a.JoinAddrs, b.MemberAddrs) > 0
}

// Mutual reports whether each of two nodes finds the other's cluster through its join names.
func Mutual(a, b *State) bool { return finds(a, b) && finds(b, a) }

// covers reports whether a expects a replica wherever b does.
func covers(a, b *State) bool {
	return subset(b.JoinAddrs, slices.Concat(a.JoinAddrs, a.OwnAddrs))
}

// Other is what one check has learned about another cluster.
type Other struct {
	*State // combined from the nodes that responded

	Mutual  bool // the two clusters find each other
	Nested  bool // in addition, the join addresses of one include those of the other
	Covered bool // this node's join addresses include those of the other cluster

	// Beaten means that this node's cluster has ranked higher for settleTime. Assess sets it.
	Beaten bool

	mutualSince, aheadSince time.Time
}

// Combine merges the responses of the nodes of another cluster. It errs in that cluster's favor.
func Combine(self *State, responses []*State) *Other {
	first := responses[0]
	o := &Other{State: &State{ClusterId: first.ClusterId, NodeId: first.NodeId, Addr: first.Addr, NoQuorum: true, RanksByState: true}}
	o.JoinAddrs, o.OwnAddrs, o.MemberAddrs = first.JoinAddrs, first.OwnAddrs, first.MemberAddrs
	for _, r := range responses {
		o.Full, o.HasLeader, o.Active, o.Lost = o.Full || r.Full, o.HasLeader || r.HasLeader, o.Active || r.Active, o.Lost || r.Lost
		o.NoQuorum = o.NoQuorum && (r.NoQuorum || r.Lost)
		o.LastToken = max(o.LastToken, r.LastToken)
		if !r.Lost {
			o.RanksByState, o.HasState, o.ServedMs = o.RanksByState && r.RanksByState, o.HasState || r.HasState, max(o.ServedMs, r.ServedMs)
		}
		mutual := Mutual(self, r)
		o.Mutual = o.Mutual || mutual
		o.Nested = o.Nested || mutual && (covers(self, r) || covers(r, self))
		o.Covered = o.Covered || covers(self, r)
	}
	return o
}

// Assess combines the responses of one check, and carries over the history from the previous one.
// All maps are by cluster ID.
func Assess(self *State, responses map[string][]*State, previous map[string]*Other, now time.Time) map[string]*Other {
	others, losing := make(map[string]*Other), false
	for id, list := range responses {
		o := Combine(self, list)
		if others[id] = o; o.Mutual {
			o.mutualSince = cmp.Or(cmp.Or(previous[id], o).mutualSince, now)
		}
		losing = losing || o.Rival(now) && o.HasLeader && !byState(self, o.State) && o.Outranks(self)
	}
	for id, o := range others {
		if losing && byState(self, o.State) {
			continue // under two orders, each of three clusters could beat the next
		}
		if o.Mutual && self.HasLeader && (o.HasLeader || o.NoQuorum) && outranks(self, o.State) {
			o.aheadSince = cmp.Or(cmp.Or(previous[id], o).aheadSince, now)
			o.Beaten = now.Sub(o.aheadSince) >= settleTime
		}
	}
	return others
}

// Rival reports whether the cluster belongs to the same service. Two services find each other
// too if they have swapped addresses and both get stale DNS answers, but those answers then
// differ, and they expire.
func (o *Other) Rival(now time.Time) bool {
	return o.Nested || o.Mutual && now.Sub(o.mutualSince) > 2*staleLimit
}

// Precedes reports whether the cluster of self must not make its first grant, because the other one
// has state. It has no work to lose, so it waits on weaker evidence than Rival.
func (o *Other) Precedes(self *State) bool {
	return byState(self, o.State) && o.HasState && !self.HasState && !self.HasGranted && (o.Mutual || o.Covered)
}

// Blocks reports whether a new leader must wait before it serves. A cluster that is starting
// has no work to lose, so it waits on weaker evidence, and for the election of a likely winner.
func (o *Other) Blocks(self *State, starting bool, now time.Time) bool {
	switch {
	case o.Precedes(self), starting && o.Mutual && !o.NoQuorum && byState(self, o.State) && o.Outranks(self):
		return true
	case !o.Rival(now) && !(starting && (o.Mutual || o.Covered && !self.Full)):
		return false
	}
	return o.Active || o.Mutual && o.HasLeader && !o.Beaten
}

// Outranks reports whether the other cluster ranks above that of self.
func (o *Other) Outranks(self *State) bool { return outranks(o.State, self) }
