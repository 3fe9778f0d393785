package voters

import (
	"maps"
	"slices"
)

// dialBackFailures is how many consecutive failures show that a member cannot connect.
const dialBackFailures = 2

// DialBack describes a member that responds to this node's calls but makes none of its own, and
// has not connected when it was asked to.
type DialBack struct {
	Failures int    // consecutive
	Reason   string // of the last failure; empty if its release cannot be asked
	CanLead  bool   // it can connect to a majority of the voters without this node
}

// DialBacks holds those members by ID.
type DialBacks map[string]DialBack

// CutOff returns the members that have shown that they cannot connect, in order.
func (d DialBacks) CutOff() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(d)), func(id string) bool {
		return d[id].Failures < dialBackFailures || d[id].Reason == ""
	})
}

// Successor returns the voter that should replace a leader to which a majority of the voters cannot
// connect. It returns "" if the leader should stay, because no other would serve a majority.
func (d DialBacks) Successor(voters []string) string {
	failing := 0
	for _, id := range voters {
		if d[id].Failures >= dialBackFailures {
			failing++
		}
	}
	for _, id := range d.CutOff() {
		if failing > len(voters)/2 && d[id].CanLead {
			return id
		}
	}
	return ""
}
