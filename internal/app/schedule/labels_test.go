package schedule_test

import (
	"testing"
	"time"

	. "github.com/miwnode/miwnode/internal/app/schedule"
)

// Other nodes must learn of an option that changes while the names stay the same, as in a reload.
func TestRetriesLost_FollowsTheDefinition(t *testing.T) {
	def := Definition{Name: "r", Expression: at10, Func: taking(time.Hour)}
	withService(t, []Definition{def}, func(t *testing.T, s *service) {
		sleepUntil(11 * time.Second)
		for i := range s.Len() {
			s.Drain(i)
		}
		s.expect(time.Minute, "r", "10 "+interrupted)
		for _, once := range []bool{false, true, false} {
			def.AtMostOnce = once
			s.set(def)
			time.Sleep(5 * time.Second)
			view := s.Node(0).View()
			if st, _ := Describe(view, "r"); st.RetriesLost(view) == once {
				t.Errorf("with AtMostOnce %v, RetriesLost is %v", once, st.RetriesLost(view))
			}
		}
	})
}

func TestRetriesLost_AfterACrash(t *testing.T) {
	def := Definition{Name: "r", Expression: at10, Func: taking(time.Hour)}
	withService(t, []Definition{def}, func(t *testing.T, s *service) {
		sleepUntil(11 * time.Second)
		owner := s.Owner("schedules/r")
		s.Drain((owner + 1) % 3)
		s.Drain((owner + 2) % 3)
		s.Crash(owner)
		s.expect(time.Minute, "r", "10 lost")
		for _, retries := range []int{0, 1, 0} {
			def.RetryLost = retries
			s.set(def)
			time.Sleep(5 * time.Second)
			view := s.Node(s.Leader()).View()
			if st, _ := Describe(view, "r"); st.RetriesLost(view) != (retries > 0) {
				t.Errorf("with RetryLost %d, RetriesLost is %v", retries, st.RetriesLost(view))
			}
		}
	})
}
