package schedule_test

import (
	"fmt"
	"testing"
	"time"

	. "github.com/miwnode/miwnode/internal/app/schedule"
)

const reasonReturned = "the schedule was undeclared, and returned with another expression"

func TestReturn_SkipsTheTimesOfAnotherExpression(t *testing.T) {
	defs := append(missedPolicies(taking(0)), manySchedules(3, "@every 10s", taking(0))...)
	defs[5].Jitter = 20 * time.Second
	withService(t, defs, func(t *testing.T, s *service) {
		s.set()
		sleepUntil(41 * time.Second)
		if st := s.status("all"); st.Declared || st.Owner != nil {
			t.Errorf("the status of a removed schedule is %+v", st)
		}
		for i := range 3 {
			defs[i].Expression = "@every 15s"
		}
		defs[4].Zone, defs[5].Expression = "Asia/Tokyo", "@daily"
		s.set(defs...)
		for _, d := range defs[:3] {
			s.expect(49*time.Second, d.Name, "40 skipped 4 "+reasonReturned, "45 succeeded")
		}
		s.expect(49*time.Second, "job-0", "30 skipped 3 "+reasonMissed, "40 succeeded")
		s.expect(49*time.Second, "job-1", "40 skipped 4 "+reasonReturned)
		s.expect(49*time.Second, "job-2", "40 skipped 4 "+reasonReturned)
	})
}

// Most schedules go to a replica that was not the first to declare them again.
func TestReturn_OnOneReplicaAfterAnother(t *testing.T) {
	for _, gap := range []time.Duration{0, 5 * time.Millisecond, 100 * time.Millisecond, time.Second} {
		t.Run(fmt.Sprint(gap), func(t *testing.T) {
			before, after := manySchedules(60, "@every 10s", taking(0)), manySchedules(60, "@daily", taking(0))
			withService(t, before, func(t *testing.T, s *service) {
				s.set(before[0]) // the replicas stay in the group
				sleepUntil(31 * time.Second)
				for _, scheduler := range s.schedulers {
					if err := scheduler.Set(after); err != nil {
						t.Fatal(err)
					}
					time.Sleep(gap)
				}
				for _, d := range after[1:] {
					s.expect(45*time.Second, d.Name, "30 skipped 3 "+reasonReturned)
				}
			})
		})
	}
}

// The owner starts after the edit, and has seen nothing of what came before.
func TestReturn_OwnerStartsLater(t *testing.T) {
	for undeclared, want := range map[bool]string{true: "10 skipped 1 " + reasonReturned, false: "10 succeeded"} {
		t.Run(fmt.Sprint("undeclared=", undeclared), func(t *testing.T) {
			withService(t, manySchedules(1, "10 0 * * * *", taking(0)), func(t *testing.T, s *service) {
				for i := range s.Len() {
					s.Drain(i)
				}
				if undeclared {
					s.set()
				}
				sleepUntil(15 * time.Second)
				s.set(manySchedules(1, "@daily", taking(0))...)
				sleepUntil(20 * time.Second)
				s.Restart(0)
				s.expect(50*time.Second, "job-0", want)
			})
		})
	}
}

// A rolling deploy replaces every member, but the schedules stay declared.
func TestRollingDeploy_KeepsTheBacklogOfTheOldExpression(t *testing.T) {
	version := func(expression string) []Definition {
		defs := manySchedules(6, expression, taking(5*time.Second))
		for i := range defs {
			defs[i].Missed, defs[i].Window = RunAll, time.Hour
		}
		return defs
	}
	withService(t, version("10-29 0 * * * *"), func(t *testing.T, s *service) {
		s.mu.Lock()
		s.defs = version("@daily")
		s.mu.Unlock()
		for i := range s.Len() {
			sleepUntil(time.Duration(30+15*i) * time.Second)
			s.Restart(i)
		}
		sleepUntil(150 * time.Second)
		for _, d := range s.defs {
			if st := s.status(d.Name).Job.Schedule; st.Succeeded != 20 || st.Expression != "@daily" {
				t.Errorf("the record of %s is %v", d.Name, st)
			}
		}
	})
}
