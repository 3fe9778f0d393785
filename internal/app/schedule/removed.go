package schedule

import (
	"context"
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/shared/attention"
)

const (
	sweepInterval = 10 * time.Second
	// retention is how long the record of a removed entry outlasts its first missed time. An entry
	// that returns sooner continues where it stopped.
	retention = 7 * 24 * time.Hour
	// minUndeclared gives all replicas time to call Set after an outage longer than the retention.
	minUndeclared = 10 * time.Minute
)

// sweep logs the entries that no replica declares any longer, and later deletes their records.
// The state machine evicts such records when it needs room, but until then they would fill the
// listings, the metrics and the memory of every node.
func (t *Table) sweep(ctx context.Context) {
	var known map[*fsm.Job]time.Time // when each record expires
	for syncutil.Sleep(ctx, sweepInterval) == nil {
		if t.refused.Load() == nil {
			continue // before Set, this replica does not know which entries exist
		}
		view, now, removed := t.s.c.View(), t.s.clock(), map[*fsm.Job]time.Time{}
		var added, expired []*fsm.Job
		for job := range view.Jobs(fsm.WorkloadKey(fsm.SchedulesGroup, t.prefix), "") {
			if !t.isRemoved(view, job) {
				continue
			}
			at, ok := known[job]
			if !ok {
				at, added = expiry(job.Schedule, t.template.Window, now), append(added, job)
			}
			if removed[job] = at; now.After(at) {
				expired = append(expired, job)
			}
		}
		if known = removed; len(added) > 0 {
			t.s.log.Info("schedules have stopped because no replica declares them", "key", added[0].Key, "count", len(added))
		}
		for _, job := range expired {
			if t.forget(ctx, job) != nil {
				break // the next sweep tries again
			}
		}
	}
}

// expiry returns when to delete a record that was found undeclared at now.
func expiry(st *fsm.ScheduleState, window time.Duration, now time.Time) time.Time {
	missed := st.Cursor
	if e, err := parseStored(st.Expression, st.Zone); err == nil && e.next(missed) != never {
		missed = e.next(missed)
	}
	return time.Unix(max(missed+int64(max(retention, window)/time.Second), now.Add(minUndeclared).Unix()), 0)
}

func nameOf(job *fsm.Job) string { return strings.TrimPrefix(job.Key, fsm.SchedulesGroup+"/") }

// isRemoved reports whether job is a schedule that nobody declares or holds.
func (t *Table) isRemoved(v *fsm.View, job *fsm.Job) bool {
	if job.Schedule == nil || t.s.definitions()[nameOf(job)] != nil {
		return false
	}
	_, held := v.Lease(job.Key)
	return !held && !attention.ScheduleDeclared(v, nameOf(job))
}

// forget deletes a record, unless the current state shows that its entry has returned. An entry
// that returns in the same moment starts from the present, like a new one.
func (t *Table) forget(ctx context.Context, job *fsm.Job) error {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	err := t.s.c.Barrier(ctx)
	if err != nil {
		return err
	}
	view := t.s.c.View()
	if current, _ := view.Job(job.Key); current == job && t.isRemoved(view, job) {
		_, err = t.s.c.Submit(ctx, &fsm.DeleteSchedule{Name: nameOf(job), By: t.s.c.InstanceID()})
	}
	return err
}
