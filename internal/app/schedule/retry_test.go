package schedule_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
	. "github.com/miwnode/miwnode/internal/app/schedule"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/testing/testenv"
)

// at10 is due ten seconds into a bubble, and then not for a day.
const at10 = "10 0 0 * * *"

// failingUntil fails the attempts before the given one, each after d.
func failingUntil(attempt int, d time.Duration) Func {
	return func(ctx context.Context, r Run) error {
		if err := syncutil.Sleep(ctx, d); err != nil || r.Attempt >= attempt {
			return err
		}
		return fmt.Errorf("attempt %d", r.Attempt)
	}
}

func TestRetry_Delays(t *testing.T) {
	testenv.SkipSlow(t)
	withService(t, []Definition{
		{Name: "default", Expression: at10, Retries: 8, Func: failingUntil(99, 0)},
		{Name: "short", Expression: at10, Retries: 8, RetryDelay: time.Second, Func: failingUntil(4, 0)},
		{Name: "long", Expression: at10, Retries: 2, RetryDelay: 11 * time.Minute, Func: failingUntil(99, 0)},
		{Name: "none", Expression: at10, RetryDelay: time.Second, RetryLost: 3, Func: failingUntil(99, 0)},
	}, func(t *testing.T, s *service) {
		sleepUntil(32 * time.Minute)
		for name, want := range map[string]string{"default": "[10s 20s 40s 1m20s 2m40s 5m20s 10m0s 10m0s]", "short": "[1s 2s 4s]", "long": "[11m0s 11m0s]", "none": "[]"} {
			st := s.status(name)
			runs, delays := slices.Collect(st.Job.Recent()), []time.Duration{}
			for i, r := range runs[1:] {
				delays = append(delays, time.Duration(r.At-runs[i].EndedAt).Round(time.Second))
				if r.Scheduled.Due != midnight.Unix()+10 || int(r.Scheduled.Attempt) != i+2 || r.Scheduled.Manual {
					t.Errorf("retry %d of %s is %v", i+1, name, r.Scheduled)
				}
			}
			if fmt.Sprint(delays) != want || st.Job.Schedule.FailedRun != nil {
				t.Errorf("%s has the delays %v and the state %v, want %s and no pending retry", name, delays, st.Job.Schedule, want)
			}
		}
	})
}

func TestRetry_AfterPanicAndTimeout(t *testing.T) {
	withService(t, []Definition{{Name: "r", Expression: at10, Retries: 2, RetryDelay: time.Second, Timeout: time.Second, Func: func(_ context.Context, r Run) error {
		switch r.Attempt {
		case 1:
			panic("nil map")
		case 2:
			sleepUntil(17 * time.Second) // past the time of its retry
		}
		return nil
	}}}, func(t *testing.T, s *service) {
		const timedOut = "10 failed timed out after 1s: context deadline exceeded"
		s.expect(16*time.Second, "r", "10 failed panic: nil map", timedOut)
		s.expect(18*time.Second, "r", "10 failed panic: nil map", timedOut, "10 succeeded")
	})
}

// Attempts 1 and 3 are interrupted, and the others fail.
func TestRetry_SeparateBudgets(t *testing.T) {
	testenv.SkipSlow(t)
	all := []string{"10 lost", "10 failed attempt 2", "10 lost", "10 failed attempt 4", "10 failed attempt 5"}
	for _, tc := range []struct{ retries, retryLost, attempts int }{{9, 0, 1}, {0, 9, 2}, {9, 1, 3}, {1, 2, 4}, {2, 2, 5}} {
		t.Run(fmt.Sprintf("%+v", tc), func(t *testing.T) {
			withService(t, []Definition{{Name: "r", Expression: at10, Retries: tc.retries, RetryLost: tc.retryLost, Func: failingUntil(99, 2*time.Second)}}, func(t *testing.T, s *service) {
				for interrupt := uint32(1); s.Elapsed() < 3*time.Minute; time.Sleep(500 * time.Millisecond) {
					if last := s.status("r").Last; last != nil && last.Scheduled.Attempt == interrupt && interrupt <= 3 {
						owner := s.Owner("schedules/r")
						s.Crash(owner)
						s.Start(owner)
						interrupt += 2
					}
				}
				s.expect(3*time.Minute, "r", all[:tc.attempts]...)
			})
		})
	}
}

func TestRetry_SurvivesCrashAndDeploy(t *testing.T) {
	def := Definition{Name: "r", Expression: at10, Retries: 5, RetryDelay: 2 * time.Minute, Func: failingUntil(99, 0)}
	withService(t, []Definition{def}, func(t *testing.T, s *service) {
		s.expect(11*time.Second, "r", "10 failed attempt 1")
		for i := range s.Len() {
			s.Crash(i)
		}
		for i := range s.Len() {
			s.Start(i)
		}
		sleepUntil(time.Minute)
		def.Retries, def.Expression = 0, "@weekly"
		s.set(def)
		for range s.Len() {
			began := time.Now()
			if s.Restart(s.WaitOwner("schedules/r")); time.Since(began) > 10*time.Second {
				t.Errorf("a restart took %v", time.Since(began))
			}
		}
		s.expect(129*time.Second, "r", "10 failed attempt 1")
		s.expect(131*time.Second, "r", "10 failed attempt 1", "10 failed attempt 2")
		if st := s.status("r").Job.Schedule; st.FailedRun != nil {
			t.Errorf("the new options do not apply to the second failure: %v", st)
		}
	})
}

func TestRetry_TimesMeanwhileAreMissed(t *testing.T) {
	defs := missedPolicies(func(_ context.Context, r Run) error {
		if r.Due.Second() == 10 && r.Attempt == 1 {
			return errors.New("busy")
		}
		return nil
	})
	for i := range defs {
		defs[i].Retries, defs[i].RetryDelay = 1, 31*time.Second
	}
	withService(t, defs, func(t *testing.T, s *service) {
		sleepUntil(40 * time.Second)
		list := s.Node(0).Attention()
		for _, item := range list.Items {
			if item.Kind != "failing" || !strings.HasSuffix(item.Detail, ", and its retry is due at 2000-01-01T00:00:41Z: busy") {
				t.Errorf("%+v needs attention", item)
			}
		}
		if list.Total != len(defs) {
			t.Errorf("%d schedules need attention", list.Total)
		}
		s.expect(45*time.Second, "latest", "10 failed busy", "10 succeeded", "30 skipped 2 "+reasonOverlap, "40 succeeded")
		s.expect(45*time.Second, "skip", "10 failed busy", "10 succeeded", "40 skipped 3 "+reasonOverlap)
		s.expect(45*time.Second, "all", "10 failed busy", "10 succeeded", "20 skipped 1 "+reasonOverlap, "30 succeeded", "40 succeeded")
		if list := s.Node(0).Attention(); list.Total != 0 {
			t.Errorf("after the retries: %+v", list)
		}
	})
}

func TestRetry_PauseAndTrigger(t *testing.T) {
	withService(t, []Definition{{Name: "r", Expression: at10, Retries: 2, Func: failingUntil(3, 0)}}, func(t *testing.T, s *service) {
		sleepUntil(11 * time.Second)
		s.submit(&fsm.SetPause{Group: fsm.SchedulesGroup, Workload: "r", Paused: true})
		s.expect(time.Minute, "r", "10 failed attempt 1")
		s.submit(&fsm.SetPause{Group: fsm.SchedulesGroup, Workload: "r"})
		s.expect(63*time.Second, "r", "10 failed attempt 1", "10 failed attempt 2")
		s.submit(&fsm.TriggerSchedule{Name: "r"})
		s.expect(64*time.Second, "r", "10 failed attempt 1", "10 failed attempt 2", "10 succeeded")
		s.expect(3*time.Minute, "r", "10 failed attempt 1", "10 failed attempt 2", "10 succeeded")
	})
}

// A repeat waits for the pending retry, is retried itself, and leaves the next due time alone.
func TestRepeat(t *testing.T) {
	runs := make(chan string, 10)
	withService(t, []Definition{{Name: "r", Expression: "10 * * * * *", Zone: "Asia/Tokyo", Retries: 1, Func: func(ctx context.Context, r Run) error {
		runs <- fmt.Sprint(r.Due.Format(time.RFC3339Nano), " ", r.Attempt, " ", r.Manual)
		return failingUntil(2, 0)(ctx, r)
	}}}, func(t *testing.T, s *service) {
		sleepUntil(11 * time.Second)
		s.submit(&fsm.TriggerSchedule{Name: "r", Due: midnight.Unix() - 50})
		sleepUntil(71 * time.Second)
		for _, want := range []string{
			"2000-01-01T09:00:10+09:00 1 false", "2000-01-01T09:00:10+09:00 2 false",
			"2000-01-01T08:59:10+09:00 1 true", "2000-01-01T08:59:10+09:00 2 true", "2000-01-01T09:01:10+09:00 1 false",
		} {
			if got := <-runs; got != want {
				t.Errorf("got the run %s, want %s", got, want)
			}
		}
	})
}

// The status tells a retry that is pending or running from a failure that is final.
func TestRetry_Attention(t *testing.T) {
	withService(t, []Definition{{Name: "r", Expression: at10, Retries: 1, Func: failingUntil(99, 10*time.Second)}}, func(t *testing.T, s *service) {
		for i, want := range []string{", and its retry is due at 2000-01-01T00:00:30Z: attempt 1", ", and its retry is running: attempt 1", ": attempt 2"} {
			sleepUntil(time.Duration(25+10*i) * time.Second)
			want = "its last run failed on " + s.status("r").Owner.NodeID + want
			if items := s.Node(0).Attention().Items; len(items) != 1 || items[0].Detail != want {
				t.Errorf("%+v needs attention, want %q", items, want)
			}
		}
	})
}

// Ensures that a run that fell due at the start of a month is not in the previous month after an edit.
func TestRetry_KeepsItsZone(t *testing.T) {
	dues := make(chan string, 10)
	def := Definition{Name: "r", Expression: "10 0 0 1 * *", Retries: 1, RetryDelay: time.Minute, Func: func(ctx context.Context, r Run) error {
		dues <- r.Due.Format(time.RFC3339)
		return failingUntil(2, 0)(ctx, r)
	}}
	withService(t, []Definition{def}, func(t *testing.T, s *service) {
		sleepUntil(20 * time.Second)
		def.Expression, def.Zone, def.Retries = "0 0 2 * *", "America/Lima", 0
		s.set(def)
		sleepUntil(2 * time.Minute)
		due := midnight.Add(10 * time.Second)
		if err := s.status("r").CheckDue(due); err != nil {
			t.Errorf("a listed run cannot be repeated: %v", err)
		}
		if s.status("r").CheckDue(due.Add(time.Millisecond)) == nil || s.status("r").CheckDue(due.AddDate(0, -1, 0)) == nil {
			t.Error("a time that is neither listed nor due can be repeated")
		}
		s.submit(&fsm.TriggerSchedule{Name: "r", Due: due.Unix()})
		sleepUntil(3 * time.Minute)
		if len(dues) != 3 {
			t.Fatalf("there were %d runs, want the first, its retry and a repeat", len(dues))
		}
		for i := range 3 {
			if got := <-dues; got != "2000-01-01T00:00:10Z" {
				t.Errorf("run %d was due at %s", i+1, got)
			}
		}
	})
}

func TestRetry_UndeclaredNeedsAttention(t *testing.T) {
	failing := Definition{Name: "r", Expression: at10, Retries: 1, RetryDelay: time.Hour, Func: failingUntil(2, 0)}
	withService(t, []Definition{failing}, func(t *testing.T, s *service) {
		expect := func(want string) {
			t.Helper()
			time.Sleep(15 * time.Second)
			if items := s.Node(0).Attention().Items; (len(items) == 0) != (want == "") || !strings.Contains(fmt.Sprint(items), want) {
				t.Fatalf("the status lists %v, want %q", items, want)
			}
		}
		expect("its retry is due")
		s.set(Definition{Name: "corrected", Expression: at10, Func: taking(0)})
		expect("miwnode forget r")
		s.set()
		expect("miwnode forget r")
		s.submit(&fsm.DeleteSchedule{Name: "r"})
		expect("")
	})
}
