package schedule_test

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
	. "github.com/miwnode/miwnode/internal/app/schedule"
)

const reasonPaused = "the schedule was paused"

// pauseAround pauses schedules from just before the given second until just after it.
func (s *service) pauseAround(second int, names ...string) {
	for i, paused := range []bool{true, false} {
		sleepUntil(time.Duration(1000*second-200+400*i) * time.Millisecond)
		for _, name := range names {
			s.submit(&fsm.SetPause{Group: fsm.SchedulesGroup, Workload: name, Paused: paused})
		}
	}
}

func TestPause_KeepsTimesBetweenPauses(t *testing.T) {
	withService(t, []Definition{
		{Name: "all", Expression: "10-14 * * * * *", Missed: RunAll, Window: time.Hour, Func: taking(0)},
		{Name: "latest", Expression: "10-14 * * * * *", Func: taking(0)},
	}, func(t *testing.T, s *service) {
		for i := range s.Len() {
			s.Drain(i)
		}
		for _, second := range []int{10, 12, 14} {
			s.pauseAround(second, "all", "latest")
		}
		if next := s.status("all").Next; !next.Equal(midnight.Add(11 * time.Second)) {
			t.Errorf("the next run is at %v", next)
		}
		s.Undrain(0)
		paused := " skipped 1 " + reasonPaused
		s.expect(20*time.Second, "all", "10"+paused, "11 succeeded", "12"+paused, "13 succeeded", "14"+paused)
		s.expect(20*time.Second, "latest", "10"+paused, "11 skipped 1 "+reasonMissed, "12"+paused, "13 succeeded", "14"+paused)
	})
}

func TestPause_WithoutDueTimesIsForgotten(t *testing.T) {
	withService(t, []Definition{{Name: "r", Expression: "* * * * *", Func: taking(0)}}, func(t *testing.T, s *service) {
		for second := 10; second < 50; second++ {
			s.pauseAround(second, "r")
		}
		if n := len(s.status("r").Job.Schedule.EarlierSkips); n > 16 {
			t.Errorf("the state has %d pauses", n)
		}
		s.expect(61*time.Second, "r", "60 succeeded")
	})
}

// Triggers that never let up have due times of their own, and do not displace the scheduled runs.
func TestTrigger_Repeatedly(t *testing.T) {
	var mu sync.Mutex
	var scheduled []int
	seen := map[int64]bool{}
	withService(t, []Definition{{Name: "r", Expression: "10-12 * * * * *", Func: func(ctx context.Context, r Run) error {
		mu.Lock()
		if seen[r.Due.UnixNano()] || r.Manual == (r.Due.Nanosecond() == 0) {
			t.Errorf("the due time %v does not identify the run", r.Due)
		}
		if seen[r.Due.UnixNano()] = true; !r.Manual {
			scheduled = append(scheduled, r.Due.Second())
		}
		mu.Unlock()
		return taking(200*time.Millisecond)(ctx, r)
	}}}, func(t *testing.T, s *service) {
		for at := 9 * time.Second; at < 13*time.Second; at += 100 * time.Millisecond {
			sleepUntil(at)
			s.submit(&fsm.TriggerSchedule{Name: "r"})
		}
		mu.Lock()
		defer mu.Unlock()
		if !slices.Equal(scheduled, []int{10, 11, 12}) || len(seen) < 15 {
			t.Errorf("%d runs, of which %v were scheduled", len(seen), scheduled)
		}
	})
}

func TestMissed_DuringARunOfThePreviousOwner(t *testing.T) {
	withService(t, []Definition{{Name: "r", Expression: "10,12 * * * * *", Missed: Skip, Func: taking(3 * time.Second)}}, func(t *testing.T, s *service) {
		sleepUntil(11 * time.Second)
		s.Drain(s.Owner("schedules/r"))
		s.expect(20*time.Second, "r", "10 succeeded", "12 skipped 1 "+reasonOverlap)
	})
}
