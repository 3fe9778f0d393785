// Package rivals decides whether two clusters are parts of one service, and which of them
// continues. It does no I/O. docs/membership.md describes the rules for operators.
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

	// Beaten means that this node's cluster has ranked higher for settleTime. Continue sets it.
	Beaten bool

	mutualSince, aheadSince time.Time
}

// Combine merges the responses of the nodes of another cluster. It errs in that cluster's favor.
func Combine(self *State, responses []*State) *Other {
	first := responses[0]
	o := &Other{State: &State{ClusterId: first.ClusterId, NodeId: first.NodeId, Addr: first.Addr, NoQuorum: true}}
	for _, r := range responses {
		o.Full, o.HasLeader, o.Active, o.Lost = o.Full || r.Full, o.HasLeader || r.HasLeader, o.Active || r.Active, o.Lost || r.Lost
		o.NoQuorum = o.NoQuorum && (r.NoQuorum || r.Lost)
		o.LastToken = max(o.LastToken, r.LastToken)
		mutual := Mutual(self, r)
		o.Mutual = o.Mutual || mutual
		o.Nested = o.Nested || mutual && (covers(self, r) || covers(r, self))
		o.Covered = o.Covered || covers(self, r)
	}
	return o
}

// Continue carries over the history from the previous check, which is nil if that did not find
// the cluster.
func (o *Other) Continue(self *State, previous *Other, now time.Time) {
	if previous == nil {
		previous = &Other{}
	}
	if o.Mutual {
		o.mutualSince = cmp.Or(previous.mutualSince, now)
	}
	if o.Mutual && self.HasLeader && (o.HasLeader || o.NoQuorum) && outranks(self, o.State) {
		o.aheadSince = cmp.Or(previous.aheadSince, now)
		o.Beaten = now.Sub(o.aheadSince) >= settleTime
	}
}

// outranks reports whether cluster a continues in place of b. A lower token means an older
// cluster, which is more likely to hold data.
func outranks(a, b *State) bool {
	return cmp.Or(
		prefer(!a.Lost, !b.Lost), prefer(a.Full, b.Full), prefer(a.HasLeader, b.HasLeader), prefer(a.Active, b.Active),
		cmp.Compare(b.LastToken, a.LastToken), cmp.Compare(b.ClusterId, a.ClusterId),
	) > 0
}

func prefer(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return 1
	}
	return -1
}

// Rival reports whether the cluster belongs to the same service. Two services find each other
// too if they have swapped addresses and both get stale DNS answers, but those answers then
// differ, and they expire.
func (o *Other) Rival(now time.Time) bool {
	return o.Nested || o.Mutual && now.Sub(o.mutualSince) > 2*staleLimit
}

// Blocks reports whether a new leader must wait before it serves. A cluster that is starting
// has no work to lose, so it waits on weaker evidence.
func (o *Other) Blocks(self *State, starting bool, now time.Time) bool {
	if !o.Rival(now) && !(starting && (o.Mutual || o.Covered && !self.Full)) {
		return false
	}
	return o.Active || o.Mutual && o.HasLeader && !o.Beaten
}

// LosesTo reports whether the cluster of self must give up, because other has recorded a win
// against it. If both have, the lower ID wins.
func LosesTo(self, other *State) bool {
	return slices.Contains(other.Defeated, self.ClusterId) &&
		(!slices.Contains(self.Defeated, other.ClusterId) || other.ClusterId < self.ClusterId)
}
