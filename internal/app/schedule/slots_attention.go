package schedule

import (
	"cmp"
	"fmt"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/attention"
)

// A queue counts as blocked once every run with a slot has lasted minBlocked, and blockedFactor times
// as long as it is expected to.
const (
	minBlocked    = 10 * time.Minute
	blockedFactor = 2
)

// queueFindings is the attention.Source for the runs that keep the table's queue from advancing.
func (t *Table) queueFindings(f attention.Facts) (all []attention.Finding) {
	held, waiting := t.slots.blocking()
	for _, took := range held {
		if took < minBlocked {
			return nil
		}
	}
	for key, took := range held {
		if took < blockedFactor*t.expectedDuration(f.View, key) {
			return nil
		}
		detail := fmt.Sprintf("its run on %s has lasted %v, and %d more wait for a slot (MaxConcurrent); set a Timeout, or end the run with miwnode revoke",
			t.s.c.ID(), took.Truncate(time.Minute), waiting)
		all = append(all, attention.Finding{Kind: attention.Overdue, Key: key, Detail: detail, After: overrun})
	}
	return all
}

// expectedDuration returns the longest recent success of the entry with the given lease key. If it has
// none, that of the whole table counts.
func (t *Table) expectedDuration(v *fsm.View, key string) (longest time.Duration) {
	if job, ok := v.Job(key); ok {
		if own := longestSuccess(job); own > 0 {
			return own
		}
	}
	for job := range v.Jobs(fsm.WorkloadKey(fsm.SchedulesGroup, t.prefix), "") {
		longest = max(longest, longestSuccess(job))
	}
	return longest
}

// longestSuccess returns the duration of the longest recent run that has succeeded, or 0 if none has.
func longestSuccess(job *fsm.Job) (longest time.Duration) {
	for run := range job.Recent() {
		if run.Outcome == fsm.OutcomeSucceeded {
			longest = max(longest, cmp.Or(time.Duration(run.EndedAt-run.At), time.Nanosecond))
		}
	}
	return longest
}
