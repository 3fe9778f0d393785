package fsm_test

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// This file is the reference model of the search for a workload that kills its process.

type modelSearch struct {
	suspects, workloads, named []string
	deaths, sole, refuted      int
	node, culprit              string
	holds, waits, overlap      bool
	revision                   uint64
	deadline                   int64
}

func (t *model) noteDeath(s *modelSession, reason string) (counted bool) {
	c := t.search
	if t.version < 16 || reason == "closed" || s.open.NodeId == "" || s.open.InstanceId == "" || s.marks["drain"] != 0 || c != nil && c.refuted == 3 {
		return false
	}
	if c != nil {
		if g, workload := t.culprit(); g != nil && g.note(workload).paused != 0 && g.note(workload).held || c.waits && c.culprit != "" {
			if l := t.leases[c.culprit]; t.version < 17 || l == nil || l.session != s.open.SessionId {
				t.endHold()
			}
			return false
		}
	}
	var running []string
	for key, l := range t.leases {
		neverStarted := t.version >= 17 && reason == "expired" && t.stamp-l.at < s.open.TtlMs*750_000
		if l.session == s.open.SessionId && l.isWork() && !neverStarted {
			running = append(running, key)
		}
	}
	next := modelSearch{suspects: running}
	if c != nil {
		next = *c
		unnoticed := map[bool]int64{false: s.open.TtlMs}[reason == "crashed"]
		next.overlap = c.overlap || c.node != s.open.NodeId && !t.upFor(c.node, time.Duration(unnoticed+1000)*time.Millisecond)
		next.waits = false
		next.suspects = slices.DeleteFunc(slices.Clone(running), func(key string) bool { return !slices.Contains(c.suspects, key) })
		if len(next.suspects) == 0 {
			next = modelSearch{suspects: running, refuted: c.refuted + 1, named: c.named}
		}
	}
	if next.refuted == 3 {
		next.suspects = nil
	}
	if len(next.suspects) == 1 && next.node != s.open.NodeId {
		next.sole++
	}
	if next.sole >= 3+next.refuted && t.leases[next.suspects[0]].group != "" {
		next.culprit = next.suspects[0]
	}
	if t.version >= 17 {
		next.overlap, next.culprit = false, ""
		if len(next.suspects) == 1 && t.leases[next.suspects[0]].group != "" {
			name, workload, _ := strings.Cut(next.suspects[0], "/")
			enough := next.deaths >= 4 && next.sole >= 3+next.refuted || next.deaths >= 8 && next.sole >= 2+next.refuted
			if c != nil && c.culprit == next.suspects[0] {
				next.culprit, next.sole = c.culprit, c.sole+1
			} else if enough && t.groups[name].note(workload).pin == "" { // the generator uses no assigner that forbids pins
				next.culprit, next.sole, next.refuted = next.suspects[0], 3, 0
			}
		}
	}
	next.deaths, next.node, next.deadline = next.deaths+1, s.open.NodeId, t.elapsed+int64(10*time.Minute)
	next.revision = t.index
	t.search = &next
	next.workloads = slices.DeleteFunc(slices.Clone(next.suspects), func(key string) bool { return t.leases[key].group == "" })
	if next.overlap && len(next.workloads) > 0 {
		t.beginWait()
	}
	return true
}

func (t *model) notePanic(op *fsm.OpenSession) {
	c, key := cmp.Or(t.search, &modelSearch{}), op.PanickedKey
	if c.culprit == key || c.holds || c.waits && c.culprit != "" {
		return
	}
	next := &modelSearch{suspects: []string{key}, deaths: 1, node: op.NodeId, revision: t.index, named: c.named, deadline: t.elapsed + int64(10*time.Minute)}
	if slices.Contains(c.suspects, key) {
		next.deaths, next.node, next.revision = c.deaths, c.node, c.revision
	}
	t.search = next
	if name, workload, _ := strings.Cut(key, "/"); t.groups[name] == nil || !t.keeps(t.groups[name], workload) {
		return
	}
	next.workloads, next.named = next.suspects, append(slices.Clone(c.named), key)
	if slices.Contains(c.named, key) {
		next.culprit, next.deaths, next.sole = key, max(next.deaths, 2), 3
		t.hold()
	}
}

// upFor reports whether the newest boot of a node has had a session for at least d.
func (t *model) upFor(node string, d time.Duration) bool {
	var newest *modelSession
	for _, s := range t.sessions {
		if s.open.NodeId == node && (newest == nil || s.open.Boot > newest.open.Boot) {
			newest = s
		}
	}
	return newest != nil && t.stamp-newest.at >= int64(d)
}

func (t *model) beginWait() {
	c := t.search
	c.holds, c.waits, c.deadline = false, true, t.elapsed+int64(time.Minute)*int64(min(c.deaths-1, 6))
}

func (t *model) endWait() {
	t.search.waits, t.search.deadline = false, t.elapsed+int64(10*time.Minute)
}

func (t *model) delays(key string) bool {
	return t.search != nil && t.search.waits && slices.Contains(t.search.workloads, key)
}

func (t *model) resumeSuspects(op *fsm.ResumeSuspects) *modelResult {
	if c := t.search; op.Term != t.term || c == nil || !c.waits || c.revision != op.Revision {
		return refusal(fsm.CodeWrongState)
	}
	t.endWait()
	return modelDone
}

func (t *model) culprit() (*modelGroup, string) {
	name, workload, _ := strings.Cut(t.search.culprit, "/")
	return t.groups[name], workload
}

func (t *model) hold() {
	c := t.search
	if g, workload := t.culprit(); g != nil && g.note(workload).paused == 0 {
		g.inputs++
		t.emit("workload.paused %s 0", c.culprit)
		t.tell(t.leases[c.culprit], g, fsm.ByPause)
		g.note(workload).paused, g.note(workload).held = t.index, true
		c.holds, c.waits, c.deadline = true, false, t.elapsed+int64(time.Minute)<<(2*min(2, c.sole-3-c.refuted))
	}
}

func (t *model) endHold() {
	if t.search == nil || !t.search.holds {
		return
	}
	if g, workload := t.culprit(); g != nil && g.note(workload).paused != 0 && g.note(workload).held {
		t.unpause(g, workload)
	}
	t.resumed(t.search.culprit)
}

func (t *model) resumed(key string) {
	if c := t.search; c != nil && c.holds && c.culprit == key {
		t.beginWait()
	}
}

func (t *model) advanceSearch() {
	switch c := t.search; {
	case c == nil || t.elapsed < c.deadline:
	case c.holds:
		t.endHold()
	case c.waits:
		t.endWait()
	default:
		t.search = nil
	}
}
