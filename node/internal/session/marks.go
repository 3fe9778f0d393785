package session

import (
	"cmp"
	"context"
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/fsm/fsmpb"
	"github.com/miwnode/miwnode/node/internal/clock"
	"github.com/miwnode/miwnode/node/internal/readindex"
)

// addMarks has the marks of an instance run out that are to; l.mu is held.
func (l *lessor) addMarks(s *fsm.Session, now time.Duration) {
	if s.InstanceID == "" {
		return
	}
	if m := s.Drain; m != nil && m.ExpiresIn > 0 {
		l.addTimer(timerName{drainTimer, s.InstanceID, m.Revision}, now, m.ExpiresIn)
	}
	if m := s.Cordon; m != nil && m.ExpiresIn > 0 {
		l.addTimer(timerName{cordonTimer, s.InstanceID, m.Revision}, now, m.ExpiresIn)
	}
}

// addWorkloadMark has a pin or a pause run out; l.mu is held.
func (l *lessor) addWorkloadMark(m fsm.WorkloadMark, now time.Duration) {
	kind := pinTimer
	if m.Kind == fsm.PauseMark {
		kind = pauseTimer
	}
	l.addTimer(timerName{kind, fsm.WorkloadKey(m.Group, m.Workload), m.Revision}, now, m.ExpiresIn)
}

// workloadExpiryCommand is decide for a pin or a pause. Of a workload that nobody wants
// at present the view tells no marks; the command names the revision of the
// mark that it clears, and clears no other.
func workloadExpiryCommand(view *fsm.View, d *deadline, term uint64) fsm.Op {
	group, workload, _ := strings.Cut(d.name, "/") // group names have no slash
	g, ok := view.Group(group)
	if !ok {
		return nil
	}
	w, wanted := g.Workload(workload)
	if d.kind == pinTimer {
		if wanted && (w.Pin == nil || w.Pin.Revision != d.number) {
			return nil
		}
		return &fsm.SetPin{Group: group, Workload: workload, MarkedRevision: d.number, Term: term, Reason: "expired"}
	}
	if wanted && (w.Pause == nil || w.Pause.Revision != d.number) {
		return nil
	}
	return &fsm.SetPause{Group: group, Workload: workload, MarkedRevision: d.number, Term: term, Reason: "expired"}
}

// ownMarks are the marks of this node's instance, as its copy shows them. In the
// state they end with the session; but the instance lives on, and with it what
// an operator wants of it.
type ownMarks struct {
	drain, cordon *fsm.Mark
	cursor        fsm.EventID
}

// update takes over what the view shows, and where the session has ended since the
// last look, what was set before it did.
func (m *ownMarks) update(view *fsm.View, instance string) {
	defer func() { m.cursor = fsm.AfterRevision(view.Revision()) }()
	if s, live := view.Instance(instance); live {
		m.drain, m.cordon = s.Drain, s.Cordon
		return
	}
	events, whole := view.Events(m.cursor)
	if !whole {
		return
	}
	for e := range events {
		if e.Who.InstanceID != instance {
			continue
		}
		// When it was to run out is not told: unless that is known, it stays until it is taken back.
		set := &fsm.Mark{By: e.Note.By, Reason: e.Note.Reason}
		switch e.Type {
		case fsm.EventInstanceDraining:
			m.drain = cmp.Or(m.drain, set)
		case fsm.EventInstanceUndrained:
			m.drain = nil
		case fsm.EventInstanceCordoned:
			m.cordon = cmp.Or(m.cordon, set)
		case fsm.EventInstanceUncordoned:
			m.cordon = nil
		}
	}
}

// commands set the marks again.
func (m *ownMarks) commands(instance string) (ops []*fsm.MarkInstance) {
	add := func(kind fsmpb.Mark, m *fsm.Mark) {
		if m != nil {
			ops = append(ops, &fsm.MarkInstance{InstanceId: instance, Mark: kind, By: m.By, Reason: m.Reason, ExpiresInMs: m.ExpiresIn.Milliseconds()})
		}
	}
	add(fsm.MarkDrain, m.drain)
	add(fsm.MarkCordon, m.cordon)
	return ops
}

// split has the marks go with the opening of a session, so that no undrain comes in
// between and is undone. Where the state version does not know of that, they come after.
func (m *ownMarks) split(instance string, version uint32) (with, after []*fsm.MarkInstance) {
	ops := m.commands(instance)
	if fsm.Needs(&fsm.OpenSession{Marks: ops}) > version {
		return nil, ops
	}
	return ops, nil
}

// refreshMarks follows an opening that had no answer: the session may have lived, and
// its marks been taken back. It waits until the copy can tell, or ctx ends.
func (m *Manager) refreshMarks(ctx context.Context) {
	for {
		if view, _, err := m.keepAlives.reader.Read(ctx, readindex.Linearizable); err == nil {
			m.marks.update(view, m.self.InstanceID)
			return
		}
		if clock.Sleep(ctx, m.clock, openRetry) != nil {
			return
		}
	}
}

// restoreMarks marks the session that was just opened, before anybody gets to use it.
// It returns false when that session is gone, and gives up when ctx ends.
func (m *Manager) restoreMarks(ctx context.Context, marks []*fsm.MarkInstance) bool {
	for _, mark := range marks {
		for err := m.tryPropose(ctx, mark); err != nil; err = m.tryPropose(ctx, mark) {
			if fsm.CodeOf(err) == fsm.CodeNotFound {
				return false
			}
			if clock.Sleep(ctx, m.clock, openRetry) != nil {
				return true // whoever holds the session sees that the node leaves, and closes it
			}
		}
	}
	return true
}
