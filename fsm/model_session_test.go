package fsm_test

import (
	"cmp"
	"maps"
	"slices"

	"github.com/miwnode/miwnode/fsm"
)

// This file is the reference model of sessions and instances.

func (t *model) instance(id string) string {
	for _, s := range t.sessions {
		if id != "" && s.open.InstanceId == id {
			return s.open.SessionId
		}
	}
	return ""
}

func (t *model) open(op *fsm.OpenSession) *modelResult {
	if s := t.sessions[op.SessionId]; s != nil {
		if s.open.NodeId == op.NodeId && s.open.Boot == op.Boot && s.open.InstanceId == op.InstanceId {
			return &modelResult{session: op.SessionId}
		}
		return refusal(fsm.CodeAlreadyExists)
	}
	var earlier []*modelSession
	newest := uint64(0)
	for _, s := range t.sessions {
		if op.NodeId != "" && s.open.NodeId == op.NodeId {
			newest = max(newest, s.open.Boot)
			if op.RestartProved {
				earlier = append(earlier, s)
			}
		}
	}
	if newest > op.Boot {
		return refusal(fsm.CodeWrongState)
	}
	if op.NodeId != "" && newest == op.Boot {
		return refusal(fsm.CodeAlreadyExists)
	}
	if taken := t.sessions[t.instance(op.InstanceId)]; taken != nil && !slices.Contains(earlier, taken) {
		return refusal(fsm.CodeAlreadyExists)
	}
	slices.SortFunc(earlier, func(a, b *modelSession) int { return cmp.Compare(a.open.Boot, b.open.Boot) })
	for _, s := range earlier {
		t.end(s.open.SessionId, "restarted")
	}
	t.opened++
	t.sessions[op.SessionId] = &modelSession{open: op, order: t.opened, at: t.stamp, marks: map[string]uint64{}}
	t.emit("session.opened %s", op.InstanceId)
	if op.InstanceId != "" {
		t.emit("instance.joined %s", op.InstanceId)
	}
	for _, m := range op.Marks {
		t.mark(m)
	}
	if op.PanickedKey != "" {
		t.notePanic(op)
	}
	return &modelResult{session: op.SessionId}
}

func (t *model) end(id, reason string) {
	s := t.sessions[id]
	delete(t.sessions, id)
	if reason == "expired" {
		t.emit("session.expired %s expired", s.open.InstanceId)
	} else {
		t.emit("session.closed %s %s", s.open.InstanceId, reason)
	}
	if s.open.InstanceId != "" {
		t.emit("instance.left %s %s", s.open.InstanceId, reason)
	}
	counted := t.noteDeath(s, reason)
	waited := t.waitsOf(id)
	for key := range t.queues {
		t.queues[key] = slices.DeleteFunc(t.queues[key], func(w *modelWaiter) bool { return w.session == id })
	}
	t.leaveAll(s)
	t.ending = s
	for _, key := range slices.Sorted(maps.Keys(t.leases)) {
		if t.leases[key].session == id {
			t.countGrant(t.leases[key], reason != "closed" || s.marks["drain"] == 0)
			t.endLease(t.leases[key], reason, reason == "expired")
		}
	}
	t.ending = nil
	if counted {
		t.hold()
	}
	t.serveAllAfter(waited...)
}

func (t *model) mark(op *fsm.MarkInstance) *modelResult {
	if op.MarkedRevision != 0 && op.Term != t.term {
		return refusal(fsm.CodeWrongState)
	}
	s := t.sessions[t.instance(op.InstanceId)]
	if s == nil {
		return refusal(fsm.CodeNotFound)
	}
	name := map[bool]string{true: "drain", false: "cordon"}[op.Mark == fsm.MarkDrain || op.Mark == fsm.MarkUndrain]
	if op.Mark == fsm.MarkDrain || op.Mark == fsm.MarkCordon {
		if s.marks[name] == 0 {
			t.emit("instance.%s %s", map[string]string{"drain": "draining", "cordon": "cordoned"}[name], op.InstanceId)
			t.raiseFor(s)
		}
		s.marks[name] = t.index
		t.serveAllAfter(t.waitsOf(s.open.SessionId)...)
		return modelDone
	}
	if s.marks[name] == 0 {
		return modelDone
	}
	if op.MarkedRevision != 0 && op.MarkedRevision != s.marks[name] {
		return refusal(fsm.CodeWrongState)
	}
	delete(s.marks, name)
	t.emit("instance.%s %s", map[string]string{"drain": "undrained", "cordon": "uncordoned"}[name], op.InstanceId)
	t.raiseFor(s)
	t.serveAllAfter(t.waitsOf(s.open.SessionId)...)
	return modelDone
}
