package schedule_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
	. "github.com/miwnode/miwnode/internal/app/schedule"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/testing/testenv"
)

const hourly = "10 0 * * * *"

func (s *service) wantAttention(want string) {
	s.t.Helper()
	var got []string
	for _, item := range s.Node(s.Leader()).Attention().Items {
		got = append(got, item.Detail)
	}
	if all := strings.Join(got, "; "); (all == "") != (want == "") || !strings.HasSuffix(all, want) {
		s.t.Errorf("the attention list is %q, want %q", got, want)
	}
}

func untilDrain(ctx context.Context, r Run) error {
	return syncutil.Sleep(r.Lease.UntilDrain(ctx), time.Minute)
}

func TestDeploy_StartsALongRunAgain(t *testing.T) {
	for name, tc := range map[string]struct {
		def       Definition
		want      []string
		attention string
	}{
		"it ends in time":  {Definition{Func: taking(28 * time.Second)}, []string{"10 succeeded"}, ""},
		"it is canceled":   {Definition{Func: taking(time.Minute)}, []string{"10 " + interrupted, "10 succeeded"}, ""},
		"it stops at once": {Definition{Func: untilDrain}, []string{"10 " + interrupted, "10 succeeded"}, ""},
		"at most once":     {Definition{Func: taking(time.Minute), AtMostOnce: true}, []string{"10 " + interrupted}, "a drain or shutdown interrupted it"},
	} {
		t.Run(name, func(t *testing.T) {
			tc.def.Name, tc.def.Expression = "r", hourly
			withService(t, []Definition{tc.def}, func(t *testing.T, s *service) {
				sleepUntil(11 * time.Second)
				s.Restart(s.Owner("schedules/r"))
				sleepUntil(time.Minute)
				s.wantAttention(tc.attention)
				s.expect(2*time.Minute, "r", tc.want...)
			})
		})
	}
}

func TestDeploy_GivesUpAfterTenRepeats(t *testing.T) {
	testenv.SkipSlow(t)
	for retryLost, attempts := range map[int]int{0: 11, 2: 13} {
		t.Run("", func(t *testing.T) {
			withService(t, []Definition{{Name: "r", Expression: hourly, RetryLost: retryLost, Func: taking(time.Hour)}}, func(t *testing.T, s *service) {
				for range 14 {
					time.Sleep(5 * time.Second)
					s.Restart(s.Owner("schedules/r"))
				}
				s.expect(15*time.Minute, "r", slices.Repeat([]string{"10 " + interrupted}, attempts)...)
				s.wantAttention("times")
			})
		})
	}
}

// Interruptions use up neither kind of retry.
func TestDeploy_LeavesTheRetries(t *testing.T) {
	def := Definition{Name: "r", Expression: hourly, Retries: 1, RetryLost: 1, Func: func(ctx context.Context, r Run) error {
		if r.Attempt == 3 {
			return errors.New("refused")
		}
		return syncutil.Sleep(ctx, 40*time.Second)
	}}
	withService(t, []Definition{def}, func(t *testing.T, s *service) {
		sleepUntil(11 * time.Second)
		s.Restart(s.Owner("schedules/r"))
		time.Sleep(5 * time.Second)
		s.Crash(s.Owner("schedules/r"))
		s.expect(3*time.Minute, "r", "10 "+interrupted, "10 lost", "10 failed refused", "10 succeeded")
	})
}

func TestOperator_EndsARunForGood(t *testing.T) {
	for name, end := range map[string]func(s *service){
		"pause": func(s *service) {
			s.submit(&fsm.SetPause{Group: fsm.SchedulesGroup, Workload: "r", Paused: true, ExpiresInMs: 50_000})
		},
		"revoke": func(s *service) {
			l, _ := s.Node(s.Leader()).View().Lease("schedules/r")
			s.submit(&fsm.Revoke{Key: l.Key, Token: l.Token})
		},
	} {
		t.Run(name, func(t *testing.T) {
			withService(t, []Definition{{Name: "r", Expression: hourly, Func: taking(time.Minute)}}, func(t *testing.T, s *service) {
				sleepUntil(11 * time.Second)
				s.Drain(s.Owner("schedules/r"))
				end(s)
				s.expect(2*time.Minute, "r", "10 lost")
			})
		})
	}
}

func TestAtMostOnce_RefusesRetries(t *testing.T) {
	for _, d := range []Definition{{Retries: 1}, {RetryLost: 1}} {
		d.Name, d.Expression, d.Func, d.AtMostOnce = "r", hourly, taking(0), true
		if err := d.Validate(); err == nil || !strings.Contains(err.Error(), "cannot have retries") {
			t.Errorf("got %v", err)
		}
	}
}
