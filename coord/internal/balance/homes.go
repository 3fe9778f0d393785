package balance

import (
	"encoding/json/v2"

	"github.com/miwnode/miwnode/coord/internal/loads"
	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/fsm"
)

// home is the instance on which weights alone would have placed a workload, and when.
type home struct {
	Instance string `json:"instance"`
	Moved    uint64 `json:"moved"` // like placement.WorkloadInfo.MovedRevision
}

// Homes encodes the homes for the next planner. It returns nil if there are none, or too many for a checkpoint.
func (h *History) Homes() []byte {
	if len(h.homes) == 0 {
		return nil
	}
	data, err := json.Marshal(h.homes, json.Deterministic(true))
	if err != nil || len(data) > fsm.MaxCheckpointBytes {
		return nil
	}
	return data
}

// NewHistory returns a History that continues from a result of [History.Homes]. Without one, it takes the
// workloads that make the weights uneven for those that are away from home.
func NewHistory(homes []byte) History {
	var h History
	if json.Unmarshal(homes, &h.homes) != nil {
		h.homes = nil
	}
	return h
}

// Estimate is like [History.Prepare] for a node that is not the planner, and so knows only a result of
// [History.Homes].
func Estimate(p *placement.Problem, homes []byte) {
	h := NewHistory(homes)
	h.last = newSnapshot(p)
	h.setHomes(p)
	p.Waits = len(h.last.overloaded(loads.StartExcess)) == 0
}

// setHomes continues the placement by weight, as if loads had never moved anything.
func (h *History) setHomes(p *placement.Problem) {
	byWeight := *p
	byWeight.Workloads, byWeight.Home = make([]placement.WorkloadInfo, len(p.Workloads)), make([]int, len(p.Workloads))
	var latest uint64
	for w, in := range p.Workloads {
		latest = max(latest, in.MovedRevision)
		byWeight.Home[w], in.Measured = placement.None, false
		if former, away := h.homes[in.Key]; away {
			in.MovedRevision = former.Moved
			if i, eligible := h.last.instances[former.Instance]; eligible {
				byWeight.Home[w] = i.index
			}
		}
		byWeight.Workloads[w] = in
	}
	p.Home = placement.Sticky{}.Assign(byWeight)
	h.homes = make(map[string]home)
	for w, i := range p.Home {
		if i == placement.None || i == p.Current[w] {
			continue
		}
		in := byWeight.Workloads[w]
		if i != byWeight.Home[w] {
			in.MovedRevision = latest + 1
		}
		h.homes[in.Key] = home{p.Instances[i].ID, in.MovedRevision}
	}
}

// noteAway records the home of a workload that is leaving it.
func (h *History) noteAway(p *placement.Problem, w int) {
	in := &p.Workloads[w]
	if _, away := h.homes[in.Key]; !away {
		h.homes[in.Key] = home{p.Instances[p.Home[w]].ID, in.MovedRevision}
	}
}
