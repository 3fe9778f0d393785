package fsm

import (
	"fmt"
	"slices"
)

// rival is a cluster that this one has won against.
type rival struct {
	id    string
	floor uint64
}

// Rivals returns the IDs of the last 16 clusters that this one has won against, each with the
// highest token floor that [RaiseTokens] gave for it.
func (v *View) Rivals() map[string]uint64 {
	floors := make(map[string]uint64, len(v.cluster.rivals))
	for _, r := range v.cluster.rivals {
		floors[r.id] = r.floor
	}
	return floors
}

// raiseAndRevoke applies RaiseTokens. It revokes the leases in key order.
func (s *State) raiseAndRevoke(op *RaiseTokens) {
	s.raiseTokens(op.TokenFloor)
	reason := fmt.Sprintf("tokens were raised above %d", op.TokenFloor)
	for _, l := range s.leases.Values() {
		if l.Token <= op.TokenFloor && (l.State == Held || l.State == Transferring) {
			s.changeLease(l, Revoked, noteOf("", reason, l.Note.To), EventLeaseRevoked)
		}
	}
	if op.RivalId != "" {
		s.rememberRival(rival{op.RivalId, op.TokenFloor})
	}
}

func (s *State) rememberRival(r rival) {
	rivals := slices.Clone(s.cluster.rivals)
	if i := slices.IndexFunc(rivals, func(old rival) bool { return old.id == r.id }); i >= 0 {
		r.floor = max(r.floor, rivals[i].floor)
		rivals = slices.Delete(rivals, i, i+1)
	}
	rivals = append(rivals, r)
	s.cluster.rivals = rivals[max(0, len(rivals)-maxRivals):]
}
