package autorecover

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/miwnode/miwnode/internal/pb/nodepb"
)

// Coverage records which members of a node's cluster lack the setting. Such a member may not check for a
// recovery when it returns with its data. Learners count too, because a survivor can miss a promotion.
type Coverage struct {
	Lacking []string `json:"lacking,omitempty"` // sorted node IDs
	// Known is false if any other member may lack the setting too.
	Known bool `json:"known,omitempty"`
}

// Full reports whether every member has the setting.
func (c Coverage) Full() bool { return c.Known && len(c.Lacking) == 0 }

// Update returns the coverage after an observation. hasSetting holds what nodes have reported, by ID.
// committed holds the members in a current configuration that has committed, or is nil.
func (c Coverage) Update(hasSetting map[string]bool, committed []string) Coverage {
	if committed != nil && !c.Full() {
		c = Coverage{Lacking: committed, Known: true}
	}
	var lacking []string
	for _, id := range c.Lacking {
		if _, reported := hasSetting[id]; !reported {
			lacking = append(lacking, id)
		}
	}
	for id, has := range hasSetting {
		if !has {
			lacking = append(lacking, id)
		}
	}
	slices.Sort(lacking)
	return Coverage{lacking, c.Known}
}

var errMayReturn = errors.New("could grant the same leases after a restart; start the lost replicas again, or delete their data and then use miwnode recover or restart all replicas empty")

// checkCoverage checks that every lost member had the setting.
func (s Survey) checkCoverage() error {
	survivors, known := s.Survivors(), false
	for _, survivor := range survivors {
		// A survivor whose voters differ from the best survivor's may have missed new members.
		known = known || survivor.CoverageKnown && maps.Equal(survivor.Log.GetVoters(), survivors[0].Log.GetVoters())
		for _, id := range survivor.LackSetting {
			if !slices.ContainsFunc(survivors, hasID(id)) {
				return fmt.Errorf("the lost node %s may have run without --auto-recover, and %w", id, errMayReturn)
			}
		}
	}
	if !known {
		return fmt.Errorf("the lost nodes may have run without --auto-recover, and %w", errMayReturn)
	}
	return nil
}

// TurnedOff reports whether every listed address and member has responded, and no node has the setting.
func (s Survey) TurnedOff(members []string) bool {
	nodes := append(s.nodes(false), s.Self)
	silent := func(id string) bool { return !slices.ContainsFunc(nodes, hasID(id)) }
	mayHaveSetting := func(r Response) bool { return r.Node.GetAutoRecoverMs() > 0 || r.Node == nil && s.lists(r.Addr) }
	return s.Self.LookupError == "" && !slices.ContainsFunc(members, silent) && !slices.ContainsFunc(s.Responses, mayHaveSetting)
}

func hasID(id string) func(*nodepb.SurveyReply) bool {
	return func(n *nodepb.SurveyReply) bool { return n.NodeId == id }
}
