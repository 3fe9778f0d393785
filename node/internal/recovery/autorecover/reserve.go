package autorecover

import (
	"fmt"
	"slices"

	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/node/internal/recovery"
)

// ReserveStep is what a node does so that a recovery can use a state that was kept in reserve.
type ReserveStep int

// The steps.
const (
	NoStep ReserveStep = iota
	// Vacate means that the node restarts empty. It has not received the state of its generation, and
	// would make the reinstated node give way again.
	Vacate
	// Reinstate means that the node restarts with its reserve, like a replica that returns with its data.
	Reinstate
)

// ReserveStep returns this node's step. There is one only if a reserve is the best state that is left.
func (s Survey) ReserveStep() ReserveStep {
	holder, survivors := s.reserveHolder(), s.Survivors()
	if holder == nil || s.checkOutage(holder.Reserve.ClusterId) != nil || s.CheckPromises("") != nil {
		return NoStep
	}
	catchingUp := func(n *nodepb.SurveyReply) bool { return !n.Log.GetMayVote() || n == holder }
	switch {
	case slices.ContainsFunc(survivors, func(n *nodepb.SurveyReply) bool { return n.NodeId == s.Self.NodeId && catchingUp(n) }):
		return Vacate
	case holder.NodeId == s.Self.NodeId && !slices.ContainsFunc(survivors, catchingUp):
		return Reinstate
	}
	return NoStep
}

// reserveHolder returns the listed node with the best reserve that is better than the log of every
// survivor, or nil.
func (s Survey) reserveHolder() (best *nodepb.SurveyReply) {
	survivors := s.Survivors()
	for _, n := range s.nodes(true) {
		r := n.Reserve
		// A reserve must not replace another cluster or a log that is at least as good. If its generation
		// is provisional, it must not replace an earlier one that has resumed either.
		prevails := func(other *nodepb.SurveyReply) bool {
			if !recovery.Related(other.ClusterId, r.ClusterId) {
				return true
			}
			asGood := recovery.CompareLogs(other.Log, r.Log) >= 0
			return asGood || other.Continuous && recovery.GivesWay(r.ClusterId, r.Confirmed, other.ClusterId)
		}
		if r != nil && !slices.ContainsFunc(survivors, prevails) && recovery.CompareLogs(r.Log, best.GetReserve().GetLog()) > 0 {
			best = n
		}
	}
	return best
}

func (s Survey) checkReserves() error {
	if n := s.reserveHolder(); n != nil {
		return fmt.Errorf("node %s has the newest state in reserve, and must first restart with it", n.NodeId)
	}
	return nil
}
