package lease

import (
	"cmp"
	"context"
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/clock"
	"github.com/miwnode/miwnode/internal/lease/readindex"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
)

// addMarks starts timers for an instance's marks that have an expiry. l.mu must be held.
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

// addWorkloadMark starts the timer of a pin or a pause. l.mu must be held.
func (l *lessor) addWorkloadMark(m fsm.WorkloadMark, now time.Duration) {
	kind := pinTimer
	if m.Kind == fsm.PauseMark {
		kind = pauseTimer
	}
	l.addTimer(timerName{kind, fsm.WorkloadKey(m.Group, m.Workload), m.Revision}, now, m.ExpiresIn)
}

// workloadExpiryCommand is expiryCommand for a pin or a pause. The view shows no marks for a
// workload that is not currently wanted, so the command is then sent unchecked. That is safe
// because it clears only the mark with the given revision.
func workloadExpiryCommand(view *fsm.View, d *deadline, term uint64) fsm.Op {
	group, workload, _ := strings.Cut(d.name, "/") // group names have no slash
	if group == "" {
		if m := view.SingletonPause(workload); m == nil || m.Revision != d.number {
			return nil
		}
		return &fsm.PauseSingleton{Key: workload, MarkedRevision: d.number, Term: term, Reason: "expired"}
	}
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

// ownMarks remembers the marks of this node's instance, as the local replica shows them. The
// replicated state drops marks with the session, but the instance outlives its session, and an
// operator's drain or cordon must stay in effect.
type ownMarks struct {
	drain, cordon *fsm.Mark
	cursor        fsm.EventID
}

// update copies the marks from view. If the session has ended since the last update, it
// replays the mark events up to that point instead.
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
		// Events carry no expiry. Unless the mark is already known, it stays until it is
		// cleared.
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

// commands returns the commands that restore the marks.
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

// refreshMarks updates the marks after an uncertain OpenSession: the session may have existed,
// and its marks may have been cleared. It retries until a linearizable read succeeds or ctx is
// done.
func (h *Holder) refreshMarks(ctx context.Context) {
	for {
		if view, _, err := h.keepAlives.reader.Read(ctx, readindex.Linearizable); err == nil {
			h.marks.update(view, h.self.InstanceID)
			return
		}
		if clock.Sleep(ctx, h.clock, openRetry) != nil {
			return
		}
	}
}
