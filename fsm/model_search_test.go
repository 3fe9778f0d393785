package fsm_test

import (
	"slices"
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// This file is the reference model of the search for a workload that kills its process.

type modelSearch struct {
	suspects              []string
	deaths, sole, refuted int
	node, culprit         string
	holds                 bool
	deadline              int64
}

func (t *model) noteDeath(s *modelSession, reason string) (counted bool) {
	c := t.search
	if t.version < 16 || reason == "closed" || s.open.NodeId == "" || s.open.InstanceId == "" || s.marks["drain"] != 0 || c != nil && c.refuted == 3 {
		return false
	}
	if c != nil {
		if g, workload := t.culprit(); g != nil && g.note(workload).paused != 0 && g.note(workload).held {
			t.endHold()
			return false
		}
	}
	var running []string
	for key, l := range t.leases {
		if l.session == s.open.SessionId && l.isWork() {
			running = append(running, key)
		}
	}
	next := modelSearch{suspects: running}
	if c != nil {
		next = *c
		next.suspects = slices.DeleteFunc(slices.Clone(running), func(key string) bool { return !slices.Contains(c.suspects, key) })
		if len(next.suspects) == 0 {
			next = modelSearch{suspects: running, refuted: c.refuted + 1}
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
	next.deaths, next.node, next.deadline = next.deaths+1, s.open.NodeId, t.elapsed+int64(10*time.Minute)
	t.search = &next
	return true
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
		c.holds, c.deadline = true, t.elapsed+int64(time.Minute)<<(2*min(2, c.sole-3-c.refuted))
	}
}

func (t *model) endHold() {
	if t.search == nil || !t.search.holds {
		return
	}
	if g, workload := t.culprit(); g != nil && g.note(workload).held {
		g.note(workload).paused = t.index
	}
	t.resumed(t.search.culprit)
}

func (t *model) resumed(key string) {
	if c := t.search; c != nil && c.holds && c.culprit == key {
		c.holds, c.deadline = false, t.elapsed+int64(10*time.Minute)
	}
}

func (t *model) advanceSearch() {
	switch c := t.search; {
	case c == nil || t.elapsed < c.deadline:
	case c.holds:
		t.endHold()
	default:
		t.search = nil
	}
}
