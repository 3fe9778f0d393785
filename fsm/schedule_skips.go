package fsm

import (
	"cmp"
	"slices"

	"github.com/miwnode/miwnode/internal/base/stateversion"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
)

// These reasons are stored in the replicated state: do not reword them.
const (
	reasonPaused    = "the schedule was paused"
	reasonRecovered = "the cluster was recovered; it may have run before that"
)

// maxEarlierSkips limits the pauses that a schedule has yet to catch up with. A pause is never
// refused, so beyond the limit the two oldest become one.
const maxEarlierSkips = 10_000

// SkipAt returns why a schedule must skip a due time after its cursor, and the end of the pause or
// recovery that is the cause. The reason is "" if the time may run. Times are in Unix seconds.
func SkipAt(st *ScheduleState, due int64) (reason string, through int64) {
	if due > st.SkipAfter && due <= st.SkipThrough {
		return st.SkipReason, st.SkipThrough
	}
	periods := st.EarlierSkips
	i, _ := slices.BinarySearchFunc(periods, due, func(p *fsmpb.SkipPeriod, due int64) int { return cmp.Compare(p.Through, due) })
	switch {
	case i == len(periods) || due <= periods[i].After:
		return "", 0
	case periods[i].After == 0:
		return reasonRecovered, periods[i].Through
	}
	return reasonPaused, periods[i].Through
}

// dropPassedSkips removes the earlier periods that contain no time after the cursor.
func dropPassedSkips(st *ScheduleState) {
	st.EarlierSkips = slices.DeleteFunc(st.EarlierSkips, func(p *fsmpb.SkipPeriod) bool { return p.Through <= max(p.After, st.Cursor) })
}

// endSkipsAt ends the latest period at now, and the earlier ones no later. They can be in the
// future after the clocks were set back.
func endSkipsAt(st *ScheduleState, now int64) {
	st.SkipThrough = now
	for _, p := range st.EarlierSkips {
		p.Through = min(p.Through, now)
	}
	dropPassedSkips(st)
}

// updateSchedule changes the schedule with the given key, if there is one.
func (s *State) updateSchedule(key string, change func(*State, *ScheduleState)) {
	if job, ok := s.jobs.Get(key); ok && job.Schedule != nil {
		next := job.withSchedule()
		change(s, next.Schedule)
		s.setJob(next)
	}
}

// pauseSchedule begins a period whose due times are skipped.
func pauseSchedule(s *State, st *ScheduleState) {
	now := unixSeconds(s.stamp)
	if s.cluster.version < stateversion.ScheduleAccounting {
		// There is only one period. It is extended if the cursor has not left it.
		if st.Cursor >= st.SkipThrough || now < st.SkipAfter {
			st.SkipAfter = now
		}
		return
	}
	st.EarlierSkips = append(st.EarlierSkips, &fsmpb.SkipPeriod{After: st.SkipAfter, Through: st.SkipThrough})
	st.SkipAfter = now
	endSkipsAt(st, now)
	if periods := st.EarlierSkips; len(periods) > maxEarlierSkips {
		periods[1].After = periods[0].After
		st.EarlierSkips = periods[1:]
	}
}

func resumeSchedule(s *State, st *ScheduleState) {
	st.SkipReason = reasonPaused
	endSkipsAt(st, unixSeconds(s.stamp))
}

// recoverSchedule drops the outstanding due times and the trigger, because the recovered state may be
// older than their runs. It keeps a pending retry, because work that is retried is safe to repeat.
func recoverSchedule(s *State, st *ScheduleState) {
	st.SkipAfter, st.SkipThrough, st.SkipReason, st.EarlierSkips = 0, unixSeconds(s.stamp), reasonRecovered, nil
	st.TriggeredAt, st.TriggeredBy, st.TriggeredDue = 0, "", 0
}
