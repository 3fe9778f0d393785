package harness

import (
	"fmt"

	"github.com/miwnode/miwnode/fsm"
)

const (
	eventTransferring = "lease.transferring"
	eventPreparing    = "workload.preparing"
	eventKept         = "workload.kept"
	eventPinned       = "workload.pinned"
	eventUnpinned     = "workload.unpinned"
	eventLeft         = "instance.left"
	eventGroup        = "group.updated"
)

// pins tracks pinned workloads in log order. A planner must not move a workload off the
// instance it is pinned to, unless the move began before the pin. A plan that does so is stale
// and must not be applied.
type pins struct {
	to map[string]string // instance, by workload key
	// leaving holds the grants for which a successor has been named.
	leaving map[string]uint64
	checked int
}

func newPins() *pins { return &pins{to: map[string]string{}, leaving: map[string]uint64{}} }

// step processes one event and returns a violation, or "". fit reports whether an instance is
// eligible for work.
func (p *pins) step(e *Event, fit func(instance string) bool) (fault string) {
	switch e.Type {
	case eventPinned:
		p.to[e.Key] = e.Instance
	case eventUnpinned:
		delete(p.to, e.Key)
	case eventLeft, eventGroup:
		// The instance has left or changed its declaration, so it may no longer run these.
		for key, to := range p.to {
			if to == e.Instance {
				delete(p.to, key)
			}
		}
	case eventKept, eventEnded:
		delete(p.leaving, e.Key)
	case eventTransferring, eventPreparing:
		before := p.leaving[e.Key] == e.Token
		p.leaving[e.Key] = e.Token
		if to := p.to[e.Key]; to == "" || to != e.Instance || before || e.By != fsm.ByPlanner || !fit(to) {
			break
		}
		p.checked++
		fault = fmt.Sprintf("%s: at revision %d a plan moves token %d off %s, to which the workload is pinned", e.Key, e.Revision, e.Token, e.Instance)
	}
	return fault
}
