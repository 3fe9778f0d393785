package rivals

import (
	"math"
	"slices"
	"time"
)

// Forever is the result of Contact.IgnoreFor for a member that must not be joined at all.
const Forever = time.Duration(math.MaxInt64)

// aloneLimit is how long a node that is listed alone waits for its other replicas to be listed.
const aloneLimit = 10 * time.Second

// Contact describes a member of some cluster as a node with join names and no cluster sees it.
// A stale DNS answer can lead such a node to another service with the same credentials.
type Contact struct {
	Addr         string   // of the member
	ReplicaAddrs []string // where the member expects the replicas of its service
	Known        bool     // Addr is in the node's address book

	JoinAddrs []string // what the node's join names resolve to, without duplicates
	Widest    int      // the largest number of addresses that one join name has
	Alone     bool     // JoinAddrs lists no other node, and the node cannot bootstrap by itself
}

// IgnoreFor returns how long the node must keep finding the member before it may join it.
func (c Contact) IgnoreFor() time.Duration {
	theirs := append(slices.Clone(c.ReplicaAddrs), c.Addr)
	slices.Sort(theirs)
	switch same := sameService(c.JoinAddrs, slices.Compact(theirs)); {
	case len(c.JoinAddrs) == 0 && !c.Known: // too early to tell
		return Forever
	case !same && !slices.Contains(c.JoinAddrs, c.Addr):
		return Forever
	case c.Alone: // the other service may have had this node's address
		return aloneLimit
	case same || c.Widest <= 1: // the name or address of a single host is taken at its word
		return 0
	}
	return staleLimit
}

// sameService reports whether two lists of addresses, each without duplicates, seem to be views
// of the same replicas. A stale DNS answer shares only a few addresses with the service that has
// reused them.
func sameService(a, b []string) bool {
	shared := overlap(a, b)
	return shared == min(len(a), len(b)) || 2*shared > max(len(a), len(b))
}
