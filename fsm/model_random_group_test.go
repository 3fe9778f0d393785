package fsm_test

import (
	"maps"
	"slices"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
)

var modelCatalogs = [][]string{{"w1", "w2", "w3"}, {"w2", "w3", "w4"}, {"w1"}, {"w3", "w4"}}

// memberOf returns a session that is usually a member of the group.
func (g *generator) memberOf(name string) string {
	tg := g.model.groups[name]
	if tg == nil || len(tg.members) == 0 || g.r.IntN(8) == 0 {
		return g.session()
	}
	return pick(g, slices.Sorted(maps.Keys(tg.members)))
}

// plannerOp occasionally moves the planner lease to a session that may plan.
func (g *generator) plannerOp(name string) fsm.Op {
	tg, key := g.model.groups[name], fsm.PlannerKey(name)
	if tg == nil || len(tg.members) == 0 || g.r.IntN(3) != 0 {
		return nil
	}
	l := g.model.leases[key]
	if l == nil {
		return &fsm.Acquire{Key: key, SessionId: g.memberOf(name)}
	}
	if m := tg.members[l.session]; l.session != "" && (m == nil || !m.Embedded) && g.r.IntN(2) == 0 {
		return &fsm.Release{Key: key, SessionId: l.session, Token: l.token}
	}
	return nil
}

// groupOp generates a group or job command.
func (g *generator) groupOp() fsm.Op {
	t := g.model
	workloads := []string{"w1", "w2", "w3", "w4"}
	name := pick(g, []string{"g", "g", "g", "g", "h"})
	if g.workers {
		if g.r.IntN(2) == 0 {
			return g.workerOp()
		}
		if name = pick(g, []string{"g", "workers", "workers"}); name == fsm.WorkersGroup && t.version >= 3 {
			workloads = modelWorkerIDs
		}
	}
	workload, s := pick(g, workloads), g.session()
	key := fsm.WorkloadKey(name, workload)
	hash := fsm.CatalogHash(specsOf(pick(g, modelCatalogs)...))
	instance := "n1-1"
	if s := t.sessions[g.memberOf(name)]; s != nil && s.open.InstanceId != "" {
		instance = s.open.InstanceId
	}
	token, successor := g.token(key), s
	if l := t.leases[key]; l != nil {
		if g.r.IntN(4) != 0 && l.session != "" {
			s = l.session
		}
		if to := t.instance(l.to); to != "" {
			successor = to
		}
	}
	settings := &fsm.GroupSettings{Assigner: pick(g, []string{"", "", "", "custom"})}
	if op := g.plannerOp(name); op != nil {
		return op
	}
	if c := t.search; c != nil && (c.waits && g.r.IntN(8) == 0 || g.r.IntN(100) == 0) {
		return &fsm.ResumeSuspects{Term: g.termOf(), Revision: c.revision + g.r.Uint64N(3)/2}
	}
	if t.version >= 16 && g.r.IntN(12) == 0 {
		if g.r.IntN(4) == 0 {
			return &fsm.ForgetLoads{Group: name}
		}
		if t.version >= 17 && t.index%5 == 0 {
			return &fsm.ReportLoads{Group: name, SessionId: s, Loads: []*fsm.LoadReport{{Workload: workload, Token: token, Unknown: true}}}
		}
		return &fsm.ReportLoads{Group: name, SessionId: s, Loads: []*fsm.LoadReport{{Workload: workload, Token: token, Rate: float64(t.index % 7), BurstyFor: uint32(t.index % 2)}}}
	}
	if t.version >= 16 && g.r.IntN(10) == 0 {
		base, next := pick(g, modelCatalogs), pick(g, modelCatalogs)
		op := &fsm.PatchCatalog{
			Hash: fsm.CatalogHash(specsOf(next...)), BaseHash: fsm.CatalogHash(specsOf(base...)),
			Removed: except(base, next), Workloads: wireSpecsOf(except(next, base)...),
		}
		switch g.r.IntN(8) { // most of these no longer match
		case 0:
			op.Hash = hash
		case 1:
			op.BaseHash = hash
		}
		return op
	}
	switch g.r.IntN(25) {
	case 0:
		_, puts, _ := fsm.NewCatalog(specsOf(pick(g, modelCatalogs)...))
		return puts[0]
	case 2:
		return &fsm.PutGroup{Group: name, CatalogHash: pick(g, []string{"", hash, hash}), Settings: settings}
	case 1, 3, 4:
		op := &fsm.JoinGroup{Group: name, SessionId: g.session(), Embedded: g.r.IntN(2) == 0, Prepares: g.r.IntN(2) == 0}
		if op.Embedded {
			op.Settings = settings
		}
		switch g.r.IntN(4) {
		case 0:
			op.Keys = []string{workload}
		case 1:
			op.CatalogHash = hash
		default:
			op.All = true
		}
		if name == fsm.WorkersGroup && t.version >= 3 && g.r.IntN(20) != 0 {
			op.Keys, op.CatalogHash, op.All, op.Runtimes = nil, "", false, pick(g, modelRuntimes)
		}
		return op
	case 7:
		return &fsm.LeaveGroup{Group: name, SessionId: s}
	case 8:
		return &fsm.Acquire{Key: fsm.PlannerKey(name), SessionId: g.memberOf(name)}
	case 5, 6, 9, 10, 11, 12:
		op := &fsm.PlanGroup{Group: name, Inputs: 1, PlannerToken: g.token(fsm.PlannerKey(name)), More: g.r.IntN(5) == 0}
		if tg := t.groups[name]; tg != nil && g.r.IntN(10) != 0 {
			op.Inputs = max(1, tg.inputs)
			if t.version >= 14 {
				op.Inputs -= g.r.Uint64N(min(3, op.Inputs))
			}
		}
		for _, w := range workloads {
			if s := t.sessions[g.memberOf(name)]; s != nil && s.open.InstanceId != "" && g.r.IntN(4) != 0 {
				op.Assignments = append(op.Assignments, &fsm.Assignment{Workload: w, Instance: uint32(len(op.Instances))})
				op.Instances = append(op.Instances, s.open.InstanceId)
			}
		}
		return op
	case 13:
		return &fsm.MoveWorkload{Group: name, Workload: workload, ToInstance: instance}
	case 14, 15:
		op := &fsm.SetPin{Group: name, Workload: workload}
		if g.r.IntN(2) == 0 {
			op.InstanceId = instance
		} else if tg := t.groups[name]; tg != nil && tg.note(workload).pinned != 0 && g.r.IntN(2) == 0 {
			op.MarkedRevision, op.Term = tg.note(workload).pinned, g.termOf()
		}
		return op
	case 16, 17:
		op := &fsm.SetPause{Group: name, Workload: workload, Paused: g.r.IntN(4) == 0}
		if tg := t.groups[name]; tg != nil && !op.Paused && tg.note(workload).paused != 0 && g.r.IntN(2) == 0 {
			op.MarkedRevision, op.Term = tg.note(workload).paused, g.termOf()
		}
		return op
	case 18, 19:
		return &fsm.Prepared{Group: name, Workload: workload, Token: token, SessionId: successor, Ok: g.r.IntN(3) != 0, Message: "no"}
	case 20:
		return &fsm.ForgetFailure{Group: name, Workload: workload, Token: token, SessionId: s}
	case 21:
		return &fsm.RecordStuck{Key: key, Token: token, SessionId: s}
	case 22:
		return &fsm.DeleteGroup{Group: name}
	case 23:
		if t.index%2 == 0 {
			return recordRuns(key, token, &fsmpb.RunTimes{Started: at(int64(t.index)), Stopped: at(int64(t.index) + 1), Bound: t.index%4 == 0})
		}
		return &fsm.RecordSleep{Key: key, Token: token, InstanceId: instance, SleptNs: 30 * second}
	}
	op := &fsm.RecordJob{Key: pick(g, []string{"j1", "j2"}), LeaseKey: key, Token: token, Outcome: pick(g, []string{"", "ok", "started", "started"})}
	if op.Outcome == "ok" && t.index%3 != 0 {
		op.Outcome, op.Failure = "failed", &fsm.JobFailure{Count: uint32(t.index), ErrorType: "exited"}
	}
	return op
}
