// The tests of this file run in a bubble.

package apptest

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/miwtest"
)

// atMinuteOne is due one minute after a bubble begins, and then once a day.
const atMinuteOne = "1 0 * * *"

// limitedSet describes the schedules "nightly", which every node declares.
type limitedSet struct {
	nodes, limit int
	entries      map[string]string
	work         func(ctx context.Context, key string, r miwnode.ScheduleRun) error
	option       func(*miwnode.ScheduleConfig) // may be nil
}

// limitedService runs a limitedSet. It fails the test if a replica exceeds the limit.
type limitedService struct {
	*miwtest.Cluster
	t *testing.T

	mu       sync.Mutex
	sets     map[int]*miwnode.Schedules
	starts   []string // "KEY DUE #ATTEMPT at SECOND", in order
	started  map[string]int
	peak     int
	warnings []string
}

func working(d time.Duration) func(context.Context, string, miwnode.ScheduleRun) error {
	return func(ctx context.Context, _ string, _ miwnode.ScheduleRun) error { return syncutil.Sleep(ctx, d) }
}

func withLimit(t *testing.T, set limitedSet, f func(*testing.T, *limitedService)) {
	t.Parallel()
	s := &limitedService{sets: map[int]*miwnode.Schedules{}, started: map[string]int{}}
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		s.Cluster, s.t = c, t
		c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
			app, running := n.App(), 0
			schedules := app.Schedules("nightly", func(ctx context.Context, key string, r miwnode.ScheduleRun) error {
				s.mu.Lock()
				running++
				s.peak = max(s.peak, running)
				s.started[key]++
				due := r.Due.Format("04:05")
				if r.Manual {
					due = "manual"
				}
				s.starts = append(s.starts, fmt.Sprintf("%s %s #%d at %d", key, due, r.Attempt, int(c.Elapsed().Seconds())))
				s.mu.Unlock()
				defer func() {
					s.mu.Lock()
					defer s.mu.Unlock()
					running--
				}()
				return set.work(ctx, key, r)
			}, func(c *miwnode.ScheduleConfig) {
				if c.MaxConcurrent = set.limit; set.option != nil {
					set.option(c)
				}
			})
			s.mu.Lock()
			s.sets[n.Index()] = schedules
			s.mu.Unlock()
			return errors.Join(schedules.Set(set.entries), app.Run(ctx))
		})
		s.sleepUntil(50)
		s.mu.Lock()
		s.warnings = nil // of the start
		s.mu.Unlock()
		f(t, s)
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.peak != set.limit {
			t.Errorf("up to %d entries ran at once on a replica, want %d", s.peak, set.limit)
		}
	}, func(c *miwtest.Config) {
		c.Nodes, c.Log = set.nodes, slog.New(slog.NewTextHandler(s, &slog.HandlerOptions{Level: slog.LevelWarn}))
	})
}

func (s *limitedService) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.warnings = append(s.warnings, string(p))
	return len(p), nil
}

func (s *limitedService) sleepUntil(second int) {
	time.Sleep(time.Duration(second)*time.Second - s.Elapsed())
}

// quietUntil checks every second that nothing needs attention, and at the end that nothing has logged a warning.
func (s *limitedService) quietUntil(second int) {
	s.t.Helper()
	for s.Elapsed() < time.Duration(second)*time.Second {
		time.Sleep(time.Second)
		for i := range s.Len() {
			if a := s.Node(i).Attention(); a.Total > 0 {
				s.t.Fatalf("at %v, node %d lists %v, such as %+v", s.Elapsed(), i, a.Counts, a.Items[0])
			}
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.warnings) > 0 {
		s.t.Fatalf("%d warnings, such as %s", len(s.warnings), s.warnings[0])
	}
}

func (s *limitedService) wantStarts(want ...string) {
	s.t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Equal(s.starts, want) {
		s.t.Fatalf("the runs are\n%q, want\n%q", s.starts, want)
	}
}

// wantEachOnce checks that n entries have started, each once and as the first attempt of minute one.
func (s *limitedService) wantEachOnce(n int) {
	s.t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.started) != n || len(s.starts) != n {
		s.t.Errorf("%d entries had %d runs, want %d of each", len(s.started), len(s.starts), n)
	}
	if i := slices.IndexFunc(s.starts, func(run string) bool { return !strings.Contains(run, " 01:00 #1 ") }); i >= 0 {
		s.t.Errorf("the run %q is not the first attempt of the due time", s.starts[i])
	}
}

func (s *limitedService) wantStatus(key, status string) {
	s.t.Helper()
	wantResponse(s.t, s.Cluster, "GET /v1/schedules/nightly%2F"+key, "", 200, `"status":"`+status+`"`)
}

func (s *limitedService) trigger(key string) {
	s.t.Helper()
	wantResponse(s.t, s.Cluster, "POST /v1/schedules/nightly%2F"+key+"/trigger", "{}", 202, "")
}

// staggered returns entries that are due once a day, a second apart from minute one on.
func staggered(keys ...string) map[string]string {
	entries := map[string]string{}
	for i, key := range keys {
		entries[key] = fmt.Sprint(i, " ", atMinuteOne)
	}
	return entries
}

func TestMaxConcurrent_WaitingIsHealthy(t *testing.T) {
	testenv.SkipSlow(t)
	for name, tc := range map[string]struct {
		entries, limit int
		takes          time.Duration
		done           int
	}{
		"long runs":  {12, 2, 3 * time.Minute, 430},
		"limit 1":    {90, 1, 2 * time.Second, 130},
		"short runs": {3000, 1, 20 * time.Millisecond, 120},
		"thousands":  {3000, 50, 3 * time.Second, 130},
	} {
		t.Run(name, func(t *testing.T) {
			if testing.Short() && tc.entries > 100 {
				t.Skip("declares thousands of entries")
			}
			withLimit(t, limitedSet{3, tc.limit, tenantRange(0, tc.entries, atMinuteOne), working(tc.takes), nil}, func(t *testing.T, s *limitedService) {
				s.quietUntil(75)
				wantResponse(t, s.Cluster, "GET /v1/schedules?limit=1000", "", 200, `"status":"waiting"`)
				wantResponse(t, s.Cluster, "GET /metrics", "", 200, `status="waiting"} 1`)
				s.quietUntil(tc.done)
				s.wantEachOnce(tc.entries)
			})
		})
	}
}

// A commit through a follower takes at least two round trips, 0.2 s. The 40 runs of a follower would
// therefore take 16 s if each claim waited until the previous outcome was stored.
func TestMaxConcurrent_SlotIsFreeWhileTheOutcomeIsStored(t *testing.T) {
	testenv.SkipSlow(t)
	withLimit(t, limitedSet{3, 1, tenantRange(0, 120, atMinuteOne), working(0), nil}, func(t *testing.T, s *limitedService) {
		for from := range s.Len() {
			for to := range s.Len() {
				s.Net().SetDelay(s.Host(from), s.Host(to), 50*time.Millisecond, 0)
			}
		}
		s.quietUntil(75)
		s.wantEachOnce(120)
	})
}

func TestMaxConcurrent_WaitingEntriesMove(t *testing.T) {
	testenv.SkipSlow(t)
	for name, fault := range map[string]func(*limitedService){
		"crash":   func(s *limitedService) { s.Crash(1) },
		"drain":   func(s *limitedService) { s.Drain(1) },
		"isolate": func(s *limitedService) { s.Isolate(1) },
		"deploy": func(s *limitedService) {
			for i := range s.Len() {
				s.Restart(i)
				s.WaitReady()
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			withLimit(t, limitedSet{3, 2, tenantRange(0, 60, atMinuteOne), working(10 * time.Second), nil}, func(t *testing.T, s *limitedService) {
				s.sleepUntil(85)
				fault(s)
				s.sleepUntil(300)
				s.wantEachOnce(60)
				lost := 0
				for job := range s.Node(0).View().Jobs("schedules/", "") {
					lost += int(job.Schedule.Lost)
				}
				if want := map[string]int{"crash": 2, "isolate": 2}[name]; lost != want {
					t.Errorf("%d runs were lost, want %d", lost, want)
				}
			})
		})
	}
}

func TestMaxConcurrent_AMoveDoesNotWaitForASlot(t *testing.T) {
	withLimit(t, limitedSet{2, 1, staggered("a", "b"), working(time.Hour), nil}, func(t *testing.T, s *limitedService) {
		pin := func(key string, node int) {
			wantResponse(t, s.Cluster, "POST /v1/groups/schedules/pin", fmt.Sprintf(`{"workload": "nightly/%s", "to": %q}`, key, s.Node(node).InstanceID()), 202, "")
		}
		pin("a", 0)
		pin("b", 0)
		s.quietUntil(100)
		s.wantStatus("b", "waiting")
		pin("b", 1)
		s.quietUntil(105)
		s.wantStarts("a 01:00 #1 at 60", "b 01:01 #1 at 100")
	})
}

// A trigger for an entry that waits must not cost it its place. The timeout begins with the run.
func TestMaxConcurrent_OrderOfArrival(t *testing.T) {
	entries := staggered("d", "b", "c", "a")
	entries["yearly"] = "@yearly"
	timeout := func(c *miwnode.ScheduleConfig) { c.Timeout = 21 * time.Second }
	withLimit(t, limitedSet{1, 1, entries, working(20 * time.Second), timeout}, func(t *testing.T, s *limitedService) {
		s.sleepUntil(65)
		s.wantStatus("yearly", "idle")
		s.trigger("yearly")
		s.trigger("b")
		s.wantStatus("yearly", "waiting")
		s.wantStatus("d", "running")
		s.quietUntil(200)
		s.wantStarts("d 01:00 #1 at 60", "b manual #1 at 80", "c 01:02 #1 at 100", "a 01:03 #1 at 120", "yearly manual #1 at 140", "b 01:01 #1 at 160")
	})
}

func TestMaxConcurrent_TheWaitMissesNoTime(t *testing.T) {
	work := func(ctx context.Context, key string, _ miwnode.ScheduleRun) error {
		return syncutil.Sleep(ctx, map[string]time.Duration{"long": 170 * time.Second, "often": 15 * time.Second}[key])
	}
	entries := map[string]string{"long": atMinuteOne, "often": "10 1,2,3 0 * * *"}
	for name, tc := range map[string]struct {
		option func(*miwnode.ScheduleConfig)
		later  []string
	}{
		"latest": {nil, []string{"often 03:10 #1 at 245"}},
		"all": {
			func(c *miwnode.ScheduleConfig) { c.Missed, c.Window = miwnode.RunAll, 2*time.Minute },
			[]string{"often 02:10 #1 at 245", "often 03:10 #1 at 260"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			withLimit(t, limitedSet{1, 1, entries, work, tc.option}, func(t *testing.T, s *limitedService) {
				s.quietUntil(244)
				s.sleepUntil(300)
				s.wantStarts(append([]string{"long 01:00 #1 at 60", "often 01:10 #1 at 230"}, tc.later...)...)
			})
		})
	}
}

func TestMaxConcurrent_ARetryHoldsNoSlotDuringItsDelay(t *testing.T) {
	work := func(ctx context.Context, key string, r miwnode.ScheduleRun) error {
		if key == "flaky" && r.Attempt == 1 {
			return errors.New("planned failure")
		}
		return syncutil.Sleep(ctx, time.Minute)
	}
	retry := func(c *miwnode.ScheduleConfig) { c.Retries = 1 }
	withLimit(t, limitedSet{1, 1, staggered("flaky", "b"), work, retry}, func(t *testing.T, s *limitedService) {
		s.sleepUntil(65)
		s.wantStatus("flaky", "retrying")
		s.sleepUntil(110)
		s.wantStatus("flaky", "waiting")
		if a := s.Node(0).Attention(); a.Counts["overdue"] > 0 {
			t.Errorf("the status lists %+v", a.Items)
		}
		s.sleepUntil(200)
		s.wantStarts("flaky 01:00 #1 at 60", "b 01:01 #1 at 61", "flaky 01:00 #2 at 121")
	})
}

func TestMaxConcurrent_AStuckRunKeepsItsSlot(t *testing.T) {
	work := func(_ context.Context, key string, _ miwnode.ScheduleRun) error {
		if key == "stuck" {
			time.Sleep(time.Minute)
		}
		return nil
	}
	timeout := func(c *miwnode.ScheduleConfig) { c.Timeout = time.Second }
	withLimit(t, limitedSet{1, 1, staggered("stuck", "b"), work, timeout}, func(t *testing.T, s *limitedService) {
		s.Expect(miwtest.Stuck)
		s.sleepUntil(64) // the run is recorded as failed, and is not yet stuck
		s.wantStatus("b", "waiting")
		s.sleepUntil(110)
		s.wantStatus("stuck", "stuck")
		s.wantStatus("b", "waiting")
		s.sleepUntil(130)
		s.wantStarts("stuck 01:00 #1 at 60", "b 01:01 #1 at 120")
	})
}

func TestMaxConcurrent_WaitingEntriesLeaveTheQueue(t *testing.T) {
	entries := staggered("first", "removed", "paused", "forgotten", "edited", "last")
	withLimit(t, limitedSet{1, 1, entries, working(20 * time.Second), nil}, func(t *testing.T, s *limitedService) {
		s.sleepUntil(70)
		next := maps.Clone(entries)
		delete(next, "first") // its run keeps the slot
		delete(next, "removed")
		next["edited"] = "8 " + atMinuteOne // that time had passed before the edit
		if err := s.sets[0].Set(next); err != nil {
			t.Fatal(err)
		}
		wantResponse(t, s.Cluster, "POST /v1/groups/schedules/pause", `{"workload": "nightly/paused"}`, 202, "")
		wantResponse(t, s.Cluster, "DELETE /v1/schedules/nightly%2Fforgotten", "{}", 200, "")
		s.quietUntil(150)
		wantResponse(t, s.Cluster, "POST /v1/groups/schedules/resume", `{"workload": "nightly/paused"}`, 202, "")
		s.quietUntil(180)
		s.wantStarts("first 01:00 #1 at 60", "edited 01:04 #1 at 80", "last 01:05 #1 at 100", "paused 01:02 #1 at 150")
	})
}

// The limit must not hide a run that keeps its own later times from starting.
func TestMaxConcurrent_AnOverrunIsOverdue(t *testing.T) {
	withLimit(t, limitedSet{1, 1, map[string]string{"slow": "* * * * *"}, working(time.Hour), nil}, func(t *testing.T, s *limitedService) {
		s.quietUntil(180)
		s.sleepUntil(190)
		if a := s.Node(0).Attention(); a.Counts["overdue"] != 1 {
			t.Errorf("the status lists %+v", a.Items)
		}
	})
}

func TestMaxConcurrent_Refused(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		app := c.Node(0).App()
		app.Schedules("negative", working(0), func(c *miwnode.ScheduleConfig) { c.MaxConcurrent = -1 })
		app.Schedules("skip", working(0), func(c *miwnode.ScheduleConfig) { c.MaxConcurrent, c.Missed = 1, miwnode.SkipMissed })
		app.Schedule("single", "@daily", func(context.Context, miwnode.ScheduleRun) error { return nil }, func(c *miwnode.ScheduleConfig) { c.MaxConcurrent = 2 })
		err := app.Run(t.Context())
		for _, want := range []string{"MaxConcurrent is -1", "cannot be combined with SkipMissed", "applies only to a set"} {
			if !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("the error lacks %q: %v", want, err)
			}
		}
	})
}
