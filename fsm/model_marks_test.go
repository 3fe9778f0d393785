package fsm_test

import "github.com/miwnode/miwnode/fsm"

func (t *model) setPin(op *fsm.SetPin) *modelResult {
	if op.MarkedRevision != 0 && op.Term != t.term {
		return refusal(fsm.CodeWrongState)
	}
	g := t.groups[op.Group]
	if g == nil {
		return refusal(fsm.CodeNotFound)
	}
	n, key := g.note(op.Workload), fsm.WorkloadKey(op.Group, op.Workload)
	if op.InstanceId == "" {
		if n.pin == "" {
			return modelDone
		}
		if op.MarkedRevision != 0 && op.MarkedRevision != n.pinned {
			return refusal(fsm.CodeWrongState)
		}
		n.pin, n.pinned = "", 0
		g.inputs++
		t.emit("workload.unpinned %s 0", key)
		return modelDone
	}
	s := t.sessions[t.instance(op.InstanceId)]
	if !t.wants(g, op.Workload) || s == nil {
		return refusal(fsm.CodeNotFound)
	}
	m := g.members[s.open.SessionId]
	if m == nil || !t.mayRun(s.open.SessionId) || !t.declares(m, op.Workload) {
		return refusal(fsm.CodeWrongState)
	}
	if n.pin != op.InstanceId {
		g.inputs++
		t.emit("workload.pinned %s 0 %s", key, op.InstanceId)
	}
	n.pin, n.pinned = op.InstanceId, t.index
	return modelDone
}

func (t *model) unpause(g *modelGroup, workload string) {
	n, key := g.note(workload), fsm.WorkloadKey(g.name, workload)
	n.paused, n.failed, n.failures = 0, "", 0
	t.resumed(key)
	g.inputs++
	t.emit("workload.resumed %s 0", key)
}

func (t *model) setPause(op *fsm.SetPause) *modelResult {
	if op.MarkedRevision != 0 && op.Term != t.term {
		return refusal(fsm.CodeWrongState)
	}
	g := t.groups[op.Group]
	if g == nil {
		return refusal(fsm.CodeNotFound)
	}
	n, key := g.note(op.Workload), fsm.WorkloadKey(op.Group, op.Workload)
	if !op.Paused {
		switch {
		case n.paused == 0:
		case op.MarkedRevision != 0 && op.MarkedRevision != n.paused:
			return refusal(fsm.CodeWrongState)
		default:
			t.unpause(g, op.Workload)
		}
		if op.MarkedRevision == 0 && t.delays(key) {
			t.endWait()
		}
		return modelDone
	}
	if !t.wants(g, op.Workload) {
		return refusal(fsm.CodeNotFound)
	}
	if n.paused == 0 {
		g.inputs++
		t.emit("workload.paused %s 0", key)
		t.tell(t.leases[key], g, fsm.ByPause)
	}
	n.paused, n.held = t.index, false
	return modelDone
}

func (t *model) pauseSingleton(op *fsm.PauseSingleton) *modelResult {
	if t.paused[op.Key] == op.Paused {
		return modelDone
	}
	if t.paused[op.Key] = op.Paused; !op.Paused {
		t.emit("workload.resumed %s 0", op.Key)
		t.serve(op.Key, "", modelHandover{})
		return modelDone
	}
	t.emit("workload.paused %s 0", op.Key)
	for _, l := range t.holders(op.Key) {
		t.tell(l, &modelGroup{}, fsm.ByPause)
	}
	return modelDone
}
