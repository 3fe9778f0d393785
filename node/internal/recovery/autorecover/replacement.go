package autorecover

import (
	"errors"
	"slices"
	"time"

	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/node/internal/recovery"
)

// ReplacementWait is how long the survivors wait for a new replica before one of them restarts. An
// orchestrator starts none if it has killed the old replicas of a deploy after the new ones were ready.
const ReplacementWait = 3 * time.Minute

var errNoReplacement = errors.New("no replacement is listed; start another replica, which shows that the join names are not filtered by health")

func (s Survey) checkReplacement() error {
	if !slices.ContainsFunc(s.nodes(true), (*nodepb.SurveyReply).GetReplacement) {
		return errNoReplacement
	}
	return nil
}

// Substitute returns the survivor that restarts if a recovery lacks only a replacement, or nil. The
// new process fails every readiness probe, as a new replica does, so it is never the last one that
// serves the application's other traffic. A data directory may not outlive its container, so the
// only copy of the best log is never in a process that exits.
//
// The join names may list only some replicas, such as a seed. So a survivor must have seen them list
// one of the lost voters.
func (s Survey) Substitute() *nodepb.SurveyReply {
	survivors := s.Survivors()
	if !errors.Is(s.Obstacle(), errNoReplacement) || s.CheckPromises("") != nil {
		return nil
	}
	gone := func(id string) bool { return !slices.ContainsFunc(survivors, hasID(id)) }
	if !slices.ContainsFunc(survivors, func(n *nodepb.SurveyReply) bool { return slices.ContainsFunc(n.ListedVoters, gone) }) {
		return nil
	}
	for _, n := range slices.Backward(survivors) {
		keepsTraffic, keepsState := !n.OtherTraffic, n.RestartsInPlace
		for _, other := range survivors {
			keepsTraffic = keepsTraffic || other != n && other.OtherTraffic
			keepsState = keepsState || other != n && recovery.CompareLogs(other.Log, n.Log) >= 0
		}
		if keepsTraffic && keepsState {
			return n
		}
	}
	return nil
}
