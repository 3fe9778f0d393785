package schedule

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// declarations tracks since when each stored schedule has been declared without a break, which the
// replicated state does not record. It is safe for concurrent use.
type declarations struct {
	c coord.Cluster

	mu       sync.Mutex
	revision uint64        // of the group's last change
	all      []declaration // see declaredSince
}

// declaration says since when a stored schedule has been declared.
type declaration struct {
	name  string
	since int64 // in Unix nanoseconds, or never if it is not declared
}

// watch follows the group until ctx is done. It must run even while this instance has no schedules,
// because another instance may be the first to declare one again.
func (d *declarations) watch(ctx context.Context) {
	changed, stop := d.c.Watch(fsm.GroupTopic(fsm.SchedulesGroup))
	defer stop()
	for { // a replica that catches up would miss breaks, and misdate others
		if _, err := d.c.Holder().Session(ctx); err == nil || syncutil.Sleep(ctx, resubmitDelay) != nil {
			break
		}
	}
	for {
		d.current()
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// since returns declaration.since for a schedule, or 0 if it was stored after the group's last change.
func (d *declarations) since(name string) int64 {
	all := d.current()
	if i, ok := slices.BinarySearchFunc(all, name, func(e declaration, name string) int { return strings.Compare(e.name, name) }); ok {
		return all[i].since
	}
	return 0
}

// current returns the result of declaredSince for the current state.
func (d *declarations) current() []declaration {
	d.mu.Lock()
	defer d.mu.Unlock()
	view := d.c.View()
	if g, ok := view.Group(fsm.SchedulesGroup); ok && g.UpdatedRevision != d.revision {
		d.revision, d.all = g.UpdatedRevision, declaredSince(view, g, d.all)
	}
	return d.all
}

// declaredSince returns the declarations of the stored schedules, in name order. before is its
// previous result, if any.
func declaredSince(v *fsm.View, g *fsm.Group, before []declaration) []declaration {
	all := make([]declaration, 0, len(before))
	for job := range v.Jobs(fsm.WorkloadKey(g.Name, ""), "") {
		name := nameOf(job)
		for len(before) > 0 && before[0].name < name {
			before = before[1:]
		}
		var since int64
		known := len(before) > 0 && before[0].name == name
		if known {
			since, before = before[0].since, before[1:]
		}
		switch spec, declared := g.Wanted(name); {
		case !declared:
			since = never
		case since == never:
			since = g.UpdatedAt
		case !known:
			since = firstJoin(g, spec)
		}
		all = append(all, declaration{name, since})
	}
	return all
}

// firstJoin returns when the oldest member that declares a workload joined the group.
func firstJoin(g *fsm.Group, spec *fsm.Spec) int64 {
	first := int64(never)
	for m := range g.Members() {
		if m.JoinedAt < first && m.Declares(spec) {
			first = m.JoinedAt
		}
	}
	return first
}

// missedWhileUndeclared reports whether a schedule was behind when it was declared at since, and
// has not run after that. offset is that of its jitter.
func missedWhileUndeclared(s Status, offset time.Duration, since int64) bool {
	return !s.Next.IsZero() && s.Next.Add(offset).UnixNano() <= since && (s.Last == nil || s.Last.At < since)
}
