package autorecover

import (
	"cmp"
	"fmt"
)

// ReturnWindow is how long a new cluster watches for replicas of the former one. They can miss it for
// one cache time, and it can miss them for another.
const ReturnWindow = 2*maxCacheAge + maxSilence

// OwnAddrs records the addresses at which the latest response came from a member or an empty node.
type OwnAddrs map[string]bool

// Check records the responses of s, and returns an error if a listed address may belong to another
// cluster. isMember decides for a silent address that has never responded.
func (own OwnAddrs) Check(s Survey, isMember func(addr string) bool) (err error) {
	if s.Self.LookupError != "" {
		err = checkLookup(s.Self)
	}
	for _, r := range s.Responses {
		if _, known := own[r.Addr]; r.Node != nil {
			own[r.Addr] = r.Node.ClusterId == "" || r.Node.ClusterId == s.Self.ClusterId
		} else if !known && isMember(r.Addr) {
			own[r.Addr] = true
		}
		switch {
		case own[r.Addr] || !s.lists(r.Addr):
		case r.Node == nil:
			err = cmp.Or(err, r.silenceError())
		default:
			err = cmp.Or(err, fmt.Errorf("node %s at %s belongs to another cluster", r.Node.NodeId, r.Addr))
		}
	}
	return err
}
