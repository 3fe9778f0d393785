package fsm_test

import "github.com/miwnode/miwnode/fsm"

// This file is the reference model of measured loads.

func (t *model) reportLoads(op *fsm.ReportLoads) *modelResult {
	g := t.groups[op.Group]
	switch {
	case t.sessions[op.SessionId] == nil:
		return refusal(fsm.CodeSessionExpired)
	case g == nil:
		return refusal(fsm.CodeNotFound)
	case g.members[op.SessionId] == nil:
		return refusal(fsm.CodeWrongState)
	}
	if g.reports == nil {
		g.reports = map[string]bool{}
	}
	if len(op.Loads) == 0 || !op.Loads[0].Unknown { // the generator sends at most one load
		g.reports[op.SessionId] = true
	}
	for _, r := range op.Loads {
		if l := t.leases[fsm.WorkloadKey(g.name, r.Workload)]; l != nil && l.group == g.name && l.token == r.Token && l.session == op.SessionId {
			g.note(r.Workload).load, g.measured = fsm.Load{Rate: r.Rate, BurstyFor: r.BurstyFor, Measured: !r.Unknown}, true
		}
	}
	return modelDone
}

func (t *model) forgetLoads(op *fsm.ForgetLoads) *modelResult {
	switch g := t.groups[op.Group]; {
	case g == nil:
		return refusal(fsm.CodeNotFound)
	case len(g.reports) > 0:
		return refusal(fsm.CodeWrongState)
	case g.measured:
		for _, n := range g.notes {
			n.load = fsm.Load{}
		}
		g.measured = false
		t.raise(g, false)
	}
	return modelDone
}
