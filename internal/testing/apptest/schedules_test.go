// The tests of this file run in a bubble.

package apptest

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/internal/app/schedule"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/testing/soak"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/miwtest"
)

// reportService declares the schedules "reports" on three replicas, which start without entries.
// It fails the test if a due time starts twice.
type reportService struct {
	*miwtest.Cluster
	t *testing.T

	mu       sync.Mutex
	replicas map[*miwtest.Node]*miwnode.Schedules
	started  map[string][]int // by key, the due times in seconds since the bubble began
	log      strings.Builder
}

func withReports(t *testing.T, seed uint64, f func(*testing.T, *reportService)) {
	s := &reportService{replicas: map[*miwtest.Node]*miwnode.Schedules{}, started: map[string][]int{}}
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		s.Cluster, s.t = c, t
		c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
			app := n.App()
			s.mu.Lock()
			s.replicas[n] = app.Schedules("reports", s.run, func(c *miwnode.ScheduleConfig) { c.Missed, c.Window = miwnode.RunAll, time.Hour })
			s.mu.Unlock()
			return app.Run(ctx)
		})
		f(t, s)
	}, func(c *miwtest.Config) { c.Seed, c.Log = seed, slog.New(slog.NewTextHandler(s, nil)) })
}

func (s *reportService) run(ctx context.Context, key string, r miwnode.ScheduleRun) error {
	due := int(r.Due.Sub(time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)).Seconds())
	s.mu.Lock()
	if slices.Contains(s.started[key], due) && !r.Manual {
		s.t.Errorf("%s started twice for second %d", key, due)
	}
	s.started[key] = append(s.started[key], due)
	s.mu.Unlock()
	return syncutil.Sleep(ctx, time.Second)
}

func (s *reportService) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.log.Write(p)
}

func (s *reportService) wantLogged(text string, want int) {
	s.t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	lines := slices.DeleteFunc(strings.Split(s.log.String(), "\n"), func(l string) bool { return !strings.Contains(l, text) })
	if len(lines) != want {
		s.t.Errorf("%d lines of the log contain %q, want %d: %q", len(lines), text, want, lines[:min(len(lines), 5)])
	}
}

func (s *reportService) replica(i int) (r *miwnode.Schedules) {
	s.Until(time.Minute, "the program starts", func() bool {
		n := s.Node(i)
		s.mu.Lock()
		defer s.mu.Unlock()
		r = s.replicas[n]
		return r != nil
	})
	return r
}

func (s *reportService) set(entries map[string]string, replicas ...int) {
	s.t.Helper()
	for _, i := range replicas {
		if err := s.replica(i).Set(entries); err != nil {
			s.t.Fatal(err)
		}
	}
}

func (s *reportService) sleepUntil(second int) {
	time.Sleep(time.Duration(second)*time.Second - s.Elapsed())
}

func (s *reportService) dues(key string) []int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Sorted(slices.Values(s.started[key]))
}

func (s *reportService) wantDues(key string, want ...int) {
	s.t.Helper()
	if got := s.dues(key); !slices.Equal(got, want) {
		s.t.Fatalf("%q started for the seconds %v, want %v", key, got, want)
	}
}

// watchReturns collects the skips of entries that return with another expression. Its result stops
// it, and returns by lease key the first and last second of each skip.
func (s *reportService) watchReturns() func() map[string]map[int]int {
	skips, began := map[string]map[int]int{}, time.Now().Add(-s.Elapsed()).Unix()
	ctx, stop := context.WithCancel(s.t.Context())
	var watcher sync.WaitGroup
	watcher.Go(func() {
		for i := 0; syncutil.Sleep(ctx, 300*time.Millisecond) == nil; i++ {
			for job := range s.Node(i%s.Len()).View().Jobs("schedules/", "") {
				if skips[job.Key] == nil {
					skips[job.Key] = map[int]int{}
				}
				for r := range job.Recent() {
					if strings.Contains(r.Detail, "returned with another expression") {
						skips[job.Key][int(r.Scheduled.FirstSkipped-began)] = int(r.Scheduled.Due - began)
					}
				}
			}
		}
	})
	return func() map[string]map[int]int {
		stop()
		watcher.Wait()
		return skips
	}
}

// tenantRange returns entries with the keys from first to before end.
func tenantRange(first, end int, expression string) map[string]string {
	entries := map[string]string{}
	for i := first; i < end; i++ {
		entries[fmt.Sprint(i)] = expression
	}
	return entries
}

// The deploy removes a tenth of the entries, changes a tenth and adds a tenth. All are due in the
// same second, in which a replica stops while the replicas disagree.
func TestSchedules_ChangedDuringRollingDeploy(t *testing.T) {
	testenv.SkipSlow(t)
	n := 5000
	if testing.Short() {
		n = 100
	} else if soak.Enabled() {
		n = 9000
	}
	before, after := tenantRange(0, n, "* * * * *"), tenantRange(n/10, n+n/10, "* * * * *")
	maps.Copy(after, tenantRange(n/10, n/5, "CRON_TZ=Asia/Tokyo 0,5 1,2 9 * * *"))
	withReports(t, 1, func(t *testing.T, s *reportService) {
		s.set(before, 0, 1, 2)
		for i := range 3 {
			s.sleepUntil(40 + 20*i)
			s.Restart(i)
			<-s.Node(i).Ready()
			time.Sleep(3 * time.Second) // it loads its tenants
			s.set(after, i)
		}
		s.sleepUntil(140)
		for i := range n + n/10 {
			switch key := fmt.Sprint(i); {
			case i < n/10:
				s.wantDues(key, 60)
			case i >= n/5:
				s.wantDues(key, 60, 120)
			case slices.Contains(s.dues(key), 65): // by then its owner was a new replica
				s.wantDues(key, 60, 65, 120, 125)
			default:
				s.wantDues(key, 60, 120, 125)
			}
			st, _ := schedule.Describe(s.Node(0).View(), fmt.Sprint("reports/", i))
			if st.Declared != (i >= n/10) || int(st.Job.Schedule.Succeeded) != len(s.dues(fmt.Sprint(i))) {
				t.Fatalf("%s: declared is %v, and the record is %v", st.Name, st.Declared, st.Job.Schedule)
			}
		}
		if a := s.Node(0).Attention(); a.Total != 0 {
			t.Errorf("work needs attention: %v", a)
		}
		s.wantLogged("level=WARN", 0)
		s.wantLogged("scheduled run", 0)

		revision := s.Node(0).View().Revision()
		s.set(after, 0, 1, 2)
		s.sleepUntil(150)
		if got := s.Node(0).View().Revision(); got != revision {
			t.Errorf("idle schedules and an unchanged Set advanced the revision by %d", got-revision)
		}
	})
}

// Every valid expression here is due at the multiples of 20 s. So whatever the replicas declare,
// each such time after an entry's first run must start once, or be recorded as lost, or as skipped
// because the entry returned with another expression.
func TestSchedules_DisagreeingReplicasUnderFaults(t *testing.T) {
	testenv.SkipSlow(t)
	const keys = 12
	seeds := uint64(4)
	if testing.Short() {
		seeds = 1
	} else if soak.Enabled() {
		seeds = 60
	}
	expressions := []string{"@every 20s", "@every 10s", "TZ=Asia/Kolkata */5 * * * * *", "invalid"}
	for seed := uint64(1); seed <= seeds; seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			withReports(t, seed, func(t *testing.T, s *reportService) {
				all := tenantRange(0, keys, expressions[0])
				s.set(all, 0, 1, 2)
				s.sleepUntil(25)
				skips := s.watchReturns()
				ctx, stop := context.WithCancel(t.Context())
				var setters sync.WaitGroup
				for i := range 6 { // two for each replica
					random := rand.New(rand.NewPCG(seed, uint64(i)))
					setters.Go(func() {
						for syncutil.Sleep(ctx, time.Millisecond<<random.IntN(16)) == nil {
							entries := map[string]string{}
							for range random.IntN(keys) {
								entries[fmt.Sprint(random.IntN(keys))] = expressions[random.IntN(len(expressions))]
							}
							n := s.Node(i % 3)
							s.mu.Lock()
							r := s.replicas[n]
							s.mu.Unlock()
							if r == nil {
								continue
							}
							if err := r.Set(entries); (err != nil) != slices.Contains(slices.Collect(maps.Values(entries)), "invalid") {
								t.Errorf("Set(%v) = %v", entries, err)
							}
						}
					})
				}
				s.Chaos(3 * time.Minute)
				stop()
				setters.Wait()
				for i := range 3 { // only one replica knows each entry
					s.set(tenantRange(i*keys/3, (i+1)*keys/3, expressions[0]), i)
				}
				last := int(s.Elapsed().Seconds())/20*20 + 100
				s.sleepUntil(last + 5)
				skipped := skips()
				for key := range all {
					st, _ := schedule.Describe(s.Node(0).View(), "reports/"+key)
					dues := s.dues(key)
					neverStarted := int(st.Job.Total) - len(dues)
					for first, through := range skipped[st.Job.Key] {
						for due := first; due <= through; due++ {
							if slices.Contains(dues, due) || due == last {
								t.Errorf("%s skipped second %d, and started for %v", key, due, s.dues(key))
							}
							dues = append(dues, due)
						}
					}
					dues = slices.DeleteFunc(dues, func(due int) bool { return due%20 != 0 })
					if !slices.Contains(dues, last) || last/20-len(dues) > min(neverStarted, int(st.Job.Schedule.Lost)) {
						t.Errorf("by second %d, %s started for %v, and its record is %v", last, key, dues, st.Job.Schedule)
					}
				}
				wantAttention(t, s.Cluster)
			})
		})
	}
}

func TestSchedules_BadEntries(t *testing.T) {
	withReports(t, 1, func(t *testing.T, s *reportService) {
		s.set(map[string]string{"edited": "@every 20s"}, 1)
		entries := map[string]string{"": "@daily", "a\n\xff": "@daily", "edited": "TZ=Mars @daily", "zone": "0 6 * * * TZ=UTC"}
		odd := []string{"..", "a/../b/", "reports/x", "ü %2F?#<b>\"", strings.Repeat("k", 375)}
		for _, key := range odd {
			entries[key] = "@every 20s"
		}
		const want = `schedule "reports/": the key must be one line of 1 to 375 bytes of UTF-8
schedule "reports/a\n\xff": the key must be one line of 1 to 375 bytes of UTF-8
schedule "reports/edited": unknown time zone "Mars": use an IANA name such as Europe/Berlin; the previous expression still applies
schedule "reports/zone": invalid cron expression "0 6 * * * TZ=UTC": give the time zone once, in front, as in CRON_TZ=Europe/Berlin 0 6 * * *`
		for range 2 {
			if err := s.replica(1).Set(entries); fmt.Sprint(err) != want {
				t.Fatalf("Set returned:\n%v\nwant:\n%s", err, want)
			}
		}
		s.sleepUntil(25)
		wantAttention(t, s.Cluster, "refused schedules/reports/", "refused schedules/reports/a ?", "refused schedules/reports/edited", "refused schedules/reports/zone")
		s.wantLogged("schedules were refused", 1)
		const token = "0123456789abcdef"
		h := api.Handler(s.Node(0).Node, api.WithToken(token))
		for i, key := range append(odd, "edited") {
			if resp := serve(h, "POST", "/v1/schedules/"+url.PathEscape("reports/"+key)+"/trigger", token, "{}"); resp.Code != 202 {
				t.Fatalf("trigger %q: %d %s", key, resp.Code, resp.Body)
			}
			s.sleepUntil(26 + i)
			s.wantDues(key, 20, 25+i)
		}
		s.set(nil, 1)
		s.sleepUntil(35)
		s.set(nil, 0, 2)
		s.sleepUntil(50)
		wantAttention(t, s.Cluster)
	})
}

func TestSchedules_DeployThatNeverCallsSet(t *testing.T) {
	withReports(t, 1, func(t *testing.T, s *reportService) {
		entries := map[string]string{"acme": "@every 20s"}
		s.set(entries, 2)
		s.sleepUntil(25)
		wantAttention(t, s.Cluster)
		s.Restart(2)
		s.sleepUntil(65)
		wantAttention(t, s.Cluster, "unowned schedules/reports/")
		s.wantLogged("must call Schedules.Set", 1)
		s.set(entries, 0)
		s.sleepUntil(85)
		wantAttention(t, s.Cluster)
		s.wantDues("acme", 20, 40, 60, 80)

		s.set(nil, 1, 2)
		s.Crash(0)
		s.sleepUntil(130)
		s.wantLogged("no replica declares them", 2)
	})
}

func TestSchedules_SetBeforeRunAndFromARun(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		app := c.Node(0).App()
		var chain *miwnode.Schedules
		chain = app.Schedules("chain", func(_ context.Context, key string, _ miwnode.ScheduleRun) error {
			return chain.Set(map[string]string{key + "x": "@every 20s"})
		})
		app.Schedule("chain", "@every 20s", func(context.Context, miwnode.ScheduleRun) error { return nil })
		if err := chain.Set(map[string]string{"x": "@every 20s"}); err != nil {
			t.Fatal(err)
		}
		c.Node(0).Go(app.Run)
		time.Sleep(45*time.Second - c.Elapsed())
		got := map[string]uint64{}
		for st := range new(schedule.Describer).List(c.Node(0).View(), "") {
			got[st.Name] = st.Job.Schedule.Succeeded
		}
		if want := map[string]uint64{"chain": 2, "chain/x": 1, "chain/xx": 1, "chain/xxx": 0}; !maps.Equal(got, want) {
			t.Errorf("the successes are %v, want %v", got, want)
		}
	})
}

func TestSchedules_BadDeclarations(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		app, work := c.Node(0).App(), func(context.Context, string, miwnode.ScheduleRun) error { return nil }
		app.Schedule("a/b", "@daily", holdRun)
		app.Schedules("a", work)
		app.Schedules("a", work)
		app.Schedules("b/c", work)
		app.Schedules("d", work, func(c *miwnode.ScheduleConfig) { c.Zone = "Mars" })
		if app.Schedules("e", nil).Set(nil) == nil {
			t.Error("Set succeeded after an invalid declaration")
		}
		const want = `schedules "a" is declared twice: give each its own name
schedules "b/c": the name must have at most 128 bytes and no slash
schedules "d": unknown time zone "Mars": use an IANA name such as Europe/Berlin
schedules "e": the function is nil
schedule "a/b": the names under a/ belong to the schedules "a": choose another name`
		if err := app.Run(t.Context()); fmt.Sprint(err) != want {
			t.Errorf("Run returned:\n%v\nwant:\n%s", err, want)
		}
	})
}

// The replicas are drained, because the limit applies to declarations and grants are slow to simulate.
func TestSchedules_ReplacedAtTheLimit(t *testing.T) {
	if testing.Short() {
		t.Skip("declares 10,000 schedules")
	}
	withReports(t, 1, func(t *testing.T, s *reportService) {
		for i := range 3 {
			s.Drain(i)
		}
		s.set(tenantRange(1, 10_001, "@daily"), 0, 1)
		const want = `schedule "reports/0": the limit of 10000 schedules has been reached: remove others`
		if err := s.replica(0).Set(tenantRange(0, 10_001, "@daily")); fmt.Sprint(err) != want {
			t.Errorf("Set = %v, want %s", err, want)
		}
		time.Sleep(2 * time.Second)
		s.set(tenantRange(0, 10_000, "@daily"), 0)
		time.Sleep(12 * time.Second)
		if items := s.Node(0).Attention().Items; len(items) == 0 || items[0].Key != "schedules/reports/0" || !strings.Contains(items[0].Detail, "limit of 10000") {
			t.Errorf("the entry without room is not listed: %v", items)
		}
		for _, first := range []int{0, 20_000} {
			entries := tenantRange(first, first+10_000, "@daily")
			s.set(entries, 0, 1)
			time.Sleep(4 * time.Second)
			g, _ := s.Node(0).View().Group("schedules")
			for key := range entries {
				if _, ok := g.Wanted("reports/" + key); !ok {
					t.Fatalf("%s is not declared", key)
				}
			}
		}
	})
}

// Removals race grants and moves, and some are undone before the cluster has heard of them.
func TestSchedules_FrequentSetsLogNoWarnings(t *testing.T) {
	testenv.SkipSlow(t)
	withReports(t, 1, func(t *testing.T, s *reportService) {
		const keys, expression = 12, "* * * * *"
		random := rand.New(rand.NewPCG(1, 1))
		for range 400 {
			s.set(tenantRange(random.IntN(keys/2), random.IntN(keys+1), expression), random.IntN(3))
			time.Sleep(100 * time.Microsecond << random.IntN(12))
		}
		all := tenantRange(0, keys, expression)
		s.set(all, 0, 1, 2)
		s.sleepUntil(65)
		for key := range all {
			s.wantDues(key, 60)
		}
		s.wantLogged("level=WARN", 0)
	})
}

func TestSchedules_EntryThatWaitsForARemovedOneIsReported(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		app, started, finish := c.Node(0).App(), make(chan string, 100), make(chan struct{})
		release := sync.OnceFunc(func() { close(finish) })
		defer release()
		reports := app.Schedules("reports", func(_ context.Context, key string, _ miwnode.ScheduleRun) error {
			started <- key
			<-finish
			return nil
		})
		c.Node(0).Go(app.Run)
		for _, entries := range []map[string]string{{"old": "@every 2s"}, nil, {"new": "@every 2s"}} {
			if err := reports.Set(entries); err != nil {
				t.Fatal(err)
			}
			time.Sleep(5 * time.Second)
		}
		time.Sleep(15 * time.Second)
		if len(started) != 1 || <-started != "old" {
			t.Fatal("want only a run of the removed entry")
		}
		wantAttention(t, c, "unowned schedules/reports/new")
		release()
		time.Sleep(15 * time.Second)
		if len(started) == 0 || <-started != "new" {
			t.Error("the new entry has not run")
		}
		wantAttention(t, c)
	})
}

func TestSchedules_EditThatTheOwnerMissesIsReported(t *testing.T) {
	testenv.SkipSlow(t)
	withReports(t, 1, func(t *testing.T, s *reportService) {
		s.set(map[string]string{"busy": "* * * * *", "idle": "@monthly", "same": "@daily", "zone": "@daily"}, 0)
		s.sleepUntil(20)
		s.Drain(1) // so that the owner stays
		edited := map[string]string{"busy": "@monthly", "idle": "* * * * *", "same": "TZ=UTC  @daily", "zone": "TZ=Asia/Tokyo @daily"}
		s.set(edited, 1)
		s.sleepUntil(615)
		wantAttention(t, s.Cluster)
		s.wantLogged("level=WARN", 0)
		for second := 635; second < 670; second++ { // also during a run
			s.sleepUntil(second)
			wantAttention(t, s.Cluster, "overdue schedules/reports/busy", "overdue schedules/reports/idle", "overdue schedules/reports/zone")
		}
		want := "its owner on " + s.Node(0).ID() + ` uses "@monthly" in UTC, but another replica declares "* * * * *" in UTC; give all replicas the same expression`
		if got := s.Node(2).Attention().Items[1].Detail; got != want {
			t.Errorf("the detail is %s, want %s", got, want)
		}
		s.wantLogged("give all replicas the same expression", 1)
		s.set(edited, 0)
		s.sleepUntil(725)
		wantAttention(t, s.Cluster)
		s.wantDues("idle", 720)
	})
}
