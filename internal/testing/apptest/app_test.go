package apptest

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/internal/wire"
	"github.com/miwnode/miwnode/miwtest"
)

// deploy runs an App on every node, now and after each restart.
func deploy(c *miwtest.Cluster, declare func(node int, app *miwnode.App)) {
	c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
		app := n.App()
		declare(n.Index(), app)
		return app.Run(ctx)
	})
}

// hold is work that runs until it is asked to finish.
func hold(ctx context.Context, l *miwnode.Lease) error {
	select {
	case <-l.Draining():
	case <-ctx.Done():
	}
	return nil
}

func holdKey(ctx context.Context, _ string, l *miwnode.Lease) error { return hold(ctx, l) }
func holdWorker(ctx context.Context, r miwnode.WorkerRun) error     { return hold(ctx, r.Lease) }
func holdRun(ctx context.Context, r miwnode.ScheduleRun) error      { return hold(ctx, r.Lease) }

// running returns the sorted keys with the prefix whose work runs on any node.
func running(c *miwtest.Cluster, prefix string) []string {
	keys := slices.Concat(c.Keys(0), c.Keys(1), c.Keys(2))
	slices.Sort(keys)
	return slices.DeleteFunc(keys, func(key string) bool { return !strings.HasPrefix(key, prefix) })
}

func serve(h http.Handler, method, path, token, body string) *httptest.ResponseRecorder {
	w, r := httptest.NewRecorder(), httptest.NewRequest(method, path, strings.NewReader(body))
	r.Header.Set("Content-Type", "application/json")
	if token != "" {
		r.Header.Set("Authorization", "Bearer "+token)
	}
	h.ServeHTTP(w, r)
	return w
}

func TestApp_ResumesAfterUndrain(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		app := c.Node(0).App()
		app.Singleton("mailer", hold)
		app.Group("shards", []string{"a"}, holdKey)
		app.Schedule("report", "@every 1s", holdRun)
		app.Worker("indexer", holdWorker)
		c.Node(0).Go(app.Run)
		all := func() bool {
			return len(running(c, "mailer"))+len(running(c, "shards/"))+len(running(c, "schedules/"))+len(running(c, "workers/")) == 4
		}
		c.Until(time.Minute, "all work to run", all)
		c.Drain(0)
		c.WaitIdle(0)
		c.Undrain(0)
		c.Until(time.Minute, "all work to run again", all)
	})
}

func TestApp_MovesGracefully(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		var finished atomic.Int32
		work := func(ctx context.Context, l *miwnode.Lease) error {
			_ = hold(ctx, l)
			if time.Sleep(500 * time.Millisecond); ctx.Err() == nil {
				finished.Add(1)
			}
			return nil
		}
		deploy(c, func(_ int, app *miwnode.App) {
			app.Singleton("mailer", work)
			app.Group("shards", []string{"a"}, func(ctx context.Context, _ string, l *miwnode.Lease) error { return work(ctx, l) })
		})
		time.Sleep(10 * time.Second)
		for _, key := range []string{"mailer", "shards/a"} {
			before, next := finished.Load(), (c.WaitOwner(key)+1)%3
			c.Move(key, next)
			if c.WaitOwner(key, next); finished.Load() == before {
				t.Errorf("the run of %s was canceled instead of finishing", key)
			}
		}
	})
}

func TestApp_PlansGroupsOfHTTPMembers(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		app := c.Node(0).App()
		c.Node(0).Go(app.Run)
		time.Sleep(time.Second)
		admin := app.InsecureAdminHandler()
		serve(admin, "PUT", "/v1/groups/remote", "", `{"workloads": [{"key": "a"}]}`)
		var join wire.JoinRequest
		if err := json.NewDecoder(serve(admin, "POST", "/v1/sessions", "", `{"ttl": "60s", "instance": true}`).Body).Decode(&join); err != nil {
			t.Fatal(err)
		}
		if w := serve(admin, "POST", "/v1/groups/remote/join", "", `{"session_id": "`+join.SessionID+`"}`); w.Code != http.StatusOK {
			t.Fatal(w.Body)
		}
		c.Until(30*time.Second, "a grant to the member", func() bool {
			l, ok := c.Node(0).View().Lease("remote/a")
			return ok && l.SessionID == join.SessionID
		})
		protected, err := app.AdminHandler()
		if err != nil || serve(protected, "GET", "/v1/status", "", "").Code != http.StatusUnauthorized {
			t.Errorf("AdminHandler under miwtest must be available and refuse requests: %v", err)
		}
	})
}

func TestApp_MiwtestFindsViolations(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		c.Expect(miwtest.Stuck, miwtest.Stale)
		var once atomic.Bool
		deploy(c, func(_ int, app *miwnode.App) {
			app.Singleton("careless", func(ctx context.Context, l *miwnode.Lease) error {
				if <-ctx.Done(); !once.Swap(true) {
					c.Observe("careless").Begin(l)()
					time.Sleep(20 * time.Second)
				}
				return nil
			})
		})
		owner := c.WaitOwner("careless")
		process := c.Node(owner)
		c.Isolate(owner)
		c.Until(time.Minute, "the process to exit and restart", func() bool { return c.Node(owner) != process })
	})
}

func TestGroup_SetKeys(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		var groups []*miwnode.Group
		for i := range c.Len() {
			app := c.Node(i).App()
			groups = append(groups, app.Group("g", nil, func(ctx context.Context, _ string, l *miwnode.Lease) error {
				_ = hold(ctx, l)
				time.Sleep(500 * time.Millisecond) // so that new keys arrive during a drain
				return nil
			}))
			c.Node(i).Go(app.Run)
		}
		set := func(keys ...string) {
			for _, g := range groups {
				if err := g.SetKeys(keys); err != nil {
					t.Fatal(err)
				}
			}
		}
		await := func(want string) {
			t.Helper()
			time.Sleep(10 * time.Second)
			c.Until(time.Minute, "the keys "+want, func() bool { return strings.Join(running(c, "g/"), " ") == want })
		}
		await("")
		set("a", "b", "c")
		await("g/a g/b g/c")
		runs := len(c.Runs("g/a"))
		set("a", "b", "d")
		await("g/a g/b g/d")
		if err := groups[0].SetKeys([]string{"a", "b", "d", "d"}); !errors.Is(err, fsm.ErrInvalidArgument) {
			t.Errorf("duplicate keys: %v", err)
		}
		await("g/a g/b g/d")
		if len(c.Runs("g/a")) != runs {
			t.Errorf("a key that remained was restarted: %v", c.Runs("g/a"))
		}
		set()
		await("")
		for range 3 {
			set("a")
			c.WaitOwner("g/a")
			set()
			set("b")
			set()
		}
		set("a", "e")
		await("g/a g/e")
	})
}

// indexerID is the ID of the declared worker "indexer".
const indexerID = "wvns2k6ous2zkvn67hzkr4dwl3y"

func TestWorker_DeclaredOnce(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		deploy(c, func(_ int, app *miwnode.App) {
			app.Worker("indexer", func(ctx context.Context, r miwnode.WorkerRun) error {
				defer c.Observe("indexer").Begin(r.Lease)()
				_ = holdWorker(ctx, r)
				select { // a slow drain
				case <-time.After(20 * time.Second):
				case <-ctx.Done():
				}
				return nil
			})
		})
		workers := func() *worker.Client { return worker.NewClient(c.Node(0)) }
		only := func(state fsm.WorkerState) string {
			t.Helper()
			time.Sleep(30 * time.Second)
			all := slices.Collect(workers().List(worker.Filter{}))
			if len(all) != 1 || all[0].Name != "indexer" || all[0].State != state || (len(running(c, "workers/")) == 1) != (state == fsm.WorkerRunning) {
				t.Fatalf("want one worker that is %v; got %d, %+v, running %v", state, len(all), all, running(c, "workers/"))
			}
			return all[0].ID
		}
		id := only(fsm.WorkerRunning)
		if id != indexerID {
			t.Errorf("the ID is %s: replicas of different releases would create two workers", id)
		}

		if _, err := workers().Stop(t.Context(), id); err != nil {
			t.Fatal(err)
		}
		for i := range c.Len() {
			c.Restart(i)
		}
		only(fsm.WorkerStopped)
		if _, err := workers().Start(t.Context(), id); err != nil {
			t.Fatal(err)
		}
		only(fsm.WorkerRunning)

		// It is declared again while the deleted one still drains.
		owner := c.WaitOwner(fsm.WorkerKey(id))
		if err := workers().Delete(t.Context(), id); err != nil {
			t.Fatal(err)
		}
		before := c.Observe("indexer").Count()
		c.Restart((owner + 1) % 3)
		if only(fsm.WorkerRunning); c.Observe("indexer").Count() == before {
			t.Error("the new worker did not start")
		}
	})
}

// The only replica with the function crashes before it has loaded the worker, and the others
// give up on the load.
func TestWorker_LoadsWhenItsFunctionReturns(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		other := c.Node(0).App()
		other.Worker("other", holdWorker)
		c.Node(0).Go(other.Run)
		time.Sleep(5 * time.Second)
		create := &fsm.CreateWorker{WorkerId: indexerID, Name: "indexer", Runtime: worker.RuntimeFunc, Source: "indexer", Start: true}
		if _, err := c.Node(0).Submit(t.Context(), create); err != nil {
			t.Fatal(err)
		}
		c.Until(10*time.Minute, "the load to fail", func() bool {
			w, ok := c.Node(0).View().Worker(create.WorkerId)
			return ok && w.State == fsm.WorkerLoadFailed
		})
		app := c.Node(1).App()
		app.Worker("indexer", holdWorker)
		c.Node(1).Go(app.Run)
		c.WaitOwner(fsm.WorkerKey(create.WorkerId), 1)
	})
}

func TestSchedule_Options(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) { // the clock starts at 00:00 UTC
		var mu sync.Mutex
		type call struct {
			miwnode.ScheduleRun
			late, took time.Duration
		}
		calls := map[string][]call{}
		record := func(takes time.Duration) func(context.Context, miwnode.ScheduleRun) error {
			return func(ctx context.Context, r miwnode.ScheduleRun) error {
				began := time.Now()
				select {
				case <-time.After(takes):
				case <-ctx.Done():
				}
				mu.Lock()
				defer mu.Unlock()
				calls[r.Name] = append(calls[r.Name], call{r, began.Sub(r.Due), time.Since(began)})
				return ctx.Err()
			}
		}
		type config = miwnode.ScheduleConfig
		app := c.Node(0).App()
		app.Schedule("zone", "1 9 * * *", record(0), func(c *config) { c.Zone = "Asia/Tokyo" })
		app.Schedule("timeout", "1 0 * * *", record(time.Hour), func(c *config) { c.Timeout = 3 * time.Second })
		jittered := []string{"j1", "j2", "j3", "j4"} // any one offset may be near zero
		for _, name := range jittered {
			app.Schedule(name, "1 0 * * *", record(0), func(c *config) { c.Jitter = time.Minute })
		}
		app.Schedule("latest", "@every 10s", record(25*time.Second))
		app.Schedule("skip", "@every 10s", record(25*time.Second), func(c *config) { c.Missed = miwnode.SkipMissed })
		app.Schedule("all", "@every 10s", record(25*time.Second), func(c *config) { c.Missed, c.Window = miwnode.RunAll, time.Hour })
		app.Schedule("retry", "1 0 * * *", record(20*time.Second), func(c *config) { c.RetryLost = 1 })
		c.Node(0).Go(app.Run)
		time.Sleep(70*time.Second - c.Elapsed())
		c.Revoke("schedules/retry")
		time.Sleep(time.Minute)

		mu.Lock()
		defer mu.Unlock()
		if got := calls["zone"]; len(got) != 1 || got[0].Due.Format(time.RFC3339) != "2000-01-01T09:01:00+09:00" || got[0].Lease.Key() != "schedules/zone" {
			t.Errorf("zone: %+v", got)
		}
		if got := calls["timeout"]; len(got) != 1 || got[0].took != 3*time.Second {
			t.Errorf("timeout: %+v", got)
		}
		if !slices.ContainsFunc(jittered, func(name string) bool { return len(calls[name]) == 1 && calls[name][0].late > 100*time.Millisecond }) {
			t.Error("jitter delayed no run")
		}
		for name, want := range map[string]time.Duration{"latest": 20 * time.Second, "skip": 30 * time.Second, "all": 10 * time.Second} {
			if got := calls[name]; len(got) < 2 || got[1].Due.Sub(got[0].Due) != want {
				t.Errorf("%s: want due times %v apart, got %+v", name, want, got)
			}
		}
		if got := calls["retry"]; len(got) != 2 || got[1].Attempt != 2 || !got[1].Due.Equal(got[0].Due) {
			t.Errorf("retry: %+v", got)
		}
	})
}

func TestApp_ReportsMistakes(t *testing.T) {
	t.Parallel()
	type app = miwnode.App
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		for want, declare := range map[string]func(*app){
			`singleton "ok" is declared twice`:         func(a *app) { a.Singleton("ok", hold) },
			`singleton "s": the function is nil`:       func(a *app) { a.Singleton("s", nil) },
			`singleton "": key is empty`:               func(a *app) { a.Singleton("", hold) },
			`singleton "schedules/x": the keys under`:  func(a *app) { a.Singleton("schedules/x", hold) },
			`singleton "g/a": the keys under g/`:       func(a *app) { a.Singleton("g/a", hold); a.Group("g", nil, holdKey) },
			`group "g" is declared twice`:              func(a *app) { a.Group("g", nil, holdKey); a.Group("g", nil, holdKey) },
			`group "g": the function is nil`:           func(a *app) { a.Group("g", nil, nil) },
			`group "schedules": the name is reserved`:  func(a *app) { a.Group("schedules", nil, holdKey) },
			`group "a/b": Name is "a/b"`:               func(a *app) { a.Group("a/b", nil, holdKey) },
			`group "g": Workloads[1] has the key "a"`:  func(a *app) { a.Group("g", []string{"a", "a"}, holdKey) },
			`group "g": MaxMoves is -1`:                func(a *app) { a.Group("g", nil, holdKey, func(c *miwnode.GroupConfig) { c.MaxMoves = -1 }) },
			`schedule "r" is declared twice`:           func(a *app) { a.Schedule("r", "@daily", holdRun); a.Schedule("r", "@hourly", holdRun) },
			`schedule "r": the function is nil`:        func(a *app) { a.Schedule("r", "@daily", nil) },
			`schedule "bad": `:                         func(a *app) { a.Schedule("bad", "61 * * * *", holdRun) },
			`worker "w" is declared twice`:             func(a *app) { a.Worker("w", holdWorker); a.Worker("w", holdWorker) },
			`worker "w": the function is nil`:          func(a *app) { a.Worker("w", nil) },
			`worker "w": restart`:                      func(a *app) { a.Worker("w", holdWorker, func(s *miwnode.WorkerSpec) { s.Restart = "often" }) },
			`group "g": Shards(0): the number must be`: func(a *app) { a.Group("g", miwnode.Shards(0), holdKey) },
			`once "m" is declared twice`:               func(a *app) { a.Once("m", hold); a.Once("m", hold) },
			`once "m": the function is nil`:            func(a *app) { a.Once("m", nil) },
			`once "": key is empty`:                    func(a *app) { a.Once("", hold) },
			`once "ok": a singleton has the same key`:  func(a *app) { a.Once("ok", hold) },
			`once "g/a": the keys under g/`:            func(a *app) { a.Once("g/a", hold); a.Group("g", nil, holdKey) },
			`route "handler": the function is nil`:     func(a *app) { a.Route(nil) },
			`runtime "func": declare each function`:    func(a *app) { a.AddRuntime(worker.Funcs(nil)) },
		} {
			a := c.Node(0).App()
			a.Singleton("ok", hold)
			declare(a)
			err := a.Run(t.Context())
			if err == nil || !strings.HasPrefix(err.Error(), want) || strings.Contains(err.Error(), "\n") {
				t.Errorf("got %v, want one error that starts with %s", err, want)
			}
		}
		if runs := c.Runs("ok"); len(runs) > 0 {
			t.Errorf("an App with a mistake ran work: %v", runs)
		}

		late := c.Node(0).App()
		late.Singleton("early", func(ctx context.Context, l *miwnode.Lease) error {
			late.Singleton("late", hold)
			return hold(ctx, l)
		})
		if err := late.Run(t.Context()); err == nil || !strings.HasPrefix(err.Error(), `singleton "late" is declared after Run`) {
			t.Errorf("a late declaration: %v", err)
		}

		failing := c.Node(0).App()
		failing.Singleton("failing", func(context.Context, *miwnode.Lease) error { return errors.New("broken") }, func(c *miwnode.SingletonConfig) { c.MaxFailures = 2 })
		if _, ok := errors.AsType[*coord.FailedError](failing.Run(t.Context())); !ok {
			t.Error("Run did not return the error of a singleton that gave up")
		}
	}, func(c *miwtest.Config) { c.Nodes = 1 })
}
