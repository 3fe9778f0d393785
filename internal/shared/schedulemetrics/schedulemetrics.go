// Package schedulemetrics selects the schedules that have metrics. The node and the API each
// export some of a schedule's series, and must select the same ones.
package schedulemetrics

import (
	"cmp"
	"iter"
	"math"
	"slices"
	"strings"

	"github.com/miwnode/miwnode/fsm"
)

// maxRemoved limits the undeclared schedules that have metrics. A cluster can have the records of
// thousands, and each would cost six series on every node.
const maxRemoved = 100

// Exported yields, by name, all declared schedules and the maxRemoved others that ran last. The
// choice depends only on v, so all nodes agree on it.
func Exported(v *fsm.View) iter.Seq2[string, *fsm.ScheduleState] {
	return func(yield func(string, *fsm.ScheduleState) bool) {
		type record struct {
			job   *fsm.Job
			ranAt int64
		}
		var removed []record
		prefix := fsm.WorkloadKey(fsm.SchedulesGroup, "")
		g, _ := v.Group(fsm.SchedulesGroup)
		for job := range v.Jobs(prefix, "") {
			switch name := job.Key[len(prefix):]; {
			case job.Schedule == nil:
			case !declares(g, name):
				removed = append(removed, record{job, ranAt(job)})
			case !yield(name, job.Schedule):
				return
			}
		}
		slices.SortFunc(removed, func(a, b record) int {
			if a.ranAt != b.ranAt {
				return cmp.Compare(b.ranAt, a.ranAt)
			}
			return strings.Compare(a.job.Key, b.job.Key)
		})
		for _, r := range removed[:min(len(removed), maxRemoved)] {
			if !yield(r.job.Key[len(prefix):], r.job.Schedule) {
				return
			}
		}
	}
}

func declares(g *fsm.Group, name string) (ok bool) {
	if g != nil {
		_, ok = g.Wanted(name)
	}
	return ok
}

// ranAt returns when the last run of a schedule ended, or 0 if there is none. A run in progress
// counts as later than all others.
func ranAt(job *fsm.Job) int64 {
	at := job.Schedule.LastSuccessAt // the recent records may all be skips
	for run := range job.Recent() {
		if run.Scheduled != nil && run.Outcome != fsm.OutcomeSkipped {
			at = cmp.Or(run.EndedAt, math.MaxInt64)
		}
	}
	return at
}
