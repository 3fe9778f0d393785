package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/wire"
	"github.com/miwnode/miwnode/miwtest"
)

// simulatedCLI runs commands against a simulated cluster. Its channels belong to no bubble, so the
// cluster's time stands still while a command runs.
type simulatedCLI struct {
	commands chan []string
	results  chan result
	requests chan *http.Request
	replies  chan *httptest.ResponseRecorder
}

// newSimulatedCLI must be called outside the bubble.
func newSimulatedCLI(t *testing.T) *simulatedCLI {
	s := &simulatedCLI{make(chan []string), make(chan result), make(chan *http.Request), make(chan *httptest.ResponseRecorder)}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		s.requests <- r
		reply := <-s.replies
		maps.Copy(w.Header(), reply.Header())
		w.WriteHeader(reply.Code)
		_, _ = w.Write(reply.Body.Bytes())
	}))
	t.Cleanup(func() { close(s.commands); server.Close() })
	go func() {
		for args := range s.commands {
			var out bytes.Buffer
			r := runWithStreams(t, nil, &out, append(args, "--addr", server.URL, "--timeout", limit.String())...)
			r.out = out.String()
			s.results <- r
		}
	}()
	return s
}

// run runs a command that only reads against n.
func (s *simulatedCLI) run(t *testing.T, n *miwtest.Node, args ...string) result {
	const token = "0123456789abcdef"
	handler := api.Handler(n.Node, api.WithToken(token))
	for s.commands <- args; ; {
		select {
		case r := <-s.requests:
			req, reply := httptest.NewRequest(r.Method, r.RequestURI, nil), httptest.NewRecorder()
			req.Header.Set("Authorization", "Bearer "+token)
			handler.ServeHTTP(reply, req)
			s.replies <- reply
		case r := <-s.results:
			r.t = t
			return r
		}
	}
}

// shownKeys returns the keys that status and leases show, each with its kind or state.
func (s *simulatedCLI) shownKeys(t *testing.T, n *miwtest.Node) map[string]string {
	var status wire.Attention
	var leases wire.Leases
	for command, into := range map[string]any{"status": &status, "leases": &leases} {
		if err := json.Unmarshal([]byte(s.run(t, n, command, "-o", "json").ends(0).out), into); err != nil {
			t.Fatal(err)
		}
	}
	keys := map[string]string{}
	for _, l := range leases.Leases {
		keys[l.Key] = l.State
	}
	for _, p := range leases.PausedSingletons {
		keys[p.Key] = "paused"
	}
	for _, item := range status.Items {
		keys[item.Key] = item.Kind
	}
	return keys
}

func untilStopped(ctx context.Context, l *miwnode.Lease) error {
	select {
	case <-l.Draining():
	case <-ctx.Done():
	}
	return nil
}

func failAtOnce(context.Context, *miwnode.Lease) error { return errors.New("no database") }

// declareVariedWork declares healthy and failing work of every kind, after the given Once.
func declareVariedWork(n *miwtest.Node, once coord.Func) *miwnode.App {
	app := n.App()
	app.Once("migrate", once)
	for name, work := range map[string]coord.Func{"good": untilStopped, "bad": failAtOnce} {
		app.Singleton(name+"/singleton", work, func(c *miwnode.SingletonConfig) { c.LockDelay = 50 * time.Second })
		app.Group(name+"-group", []string{"a", "b/c"}, func(ctx context.Context, _ string, l *miwnode.Lease) error { return work(ctx, l) })
		app.Schedule(name+"-schedule", "@every 5s", func(ctx context.Context, r miwnode.ScheduleRun) error { return work(ctx, r.Lease) })
		app.Worker(name+"-worker", func(ctx context.Context, r miwnode.WorkerRun) error { return work(ctx, r.Lease) })
	}
	app.Singleton("a", untilStopped) // also a workload of several groups
	app.Group("unplanned", []string{"x"}, func(ctx context.Context, _ string, l *miwnode.Lease) error { return untilStopped(ctx, l) },
		func(c *miwnode.GroupConfig) {
			c.Assigner = placement.AssignerFunc(func(placement.Problem) placement.Assignment { panic("no plan") })
		})
	for key, option := range map[string]coord.AcquireOption{"lock": coord.WithLockDelay(time.Minute), "pool": coord.Limit(2), "nightly": coord.WithMinHold(time.Hour)} {
		n.Go(func(ctx context.Context) error {
			if l, err := coord.Acquire(ctx, n, key, option); err == nil {
				if key != "nightly" {
					_ = untilStopped(l.Context(), l)
				}
				_ = l.Release(ctx)
			}
			return nil
		})
	}
	return app
}

// disturb makes a random change that keeps node 0 running and in a quorum.
func disturb(c *miwtest.Cluster, rng *rand.Rand, keys []string) {
	n, key := c.Node(0), keys[rng.IntN(len(keys))]
	switch other := 1 + rng.IntN(2); rng.IntN(5) {
	case 0:
		c.Crash(other)
		c.Start(other)
		c.Until(time.Minute, "a session", func() bool { _, ok := n.View().Instance(c.Node(other).InstanceID()); return ok })
	case 1:
		c.Drain(rng.IntN(3))
	case 2:
		if l, ok := n.View().Lease(key); ok && l.State == fsm.Held {
			c.Revoke(key)
		}
	case 3:
		_, _ = n.Submit(context.Background(), &fsm.PauseSingleton{Key: "good/singleton", Paused: rng.IntN(3) > 0})
	case 4:
		for i := range c.Len() {
			c.Drain(i)
		}
	}
}

func TestWhy_ExplainsEveryKeyThatIsShown(t *testing.T) {
	commandLine, seen := newSimulatedCLI(t), map[string]bool{}
	onces := []coord.Func{func(context.Context, *miwnode.Lease) error { return nil }, failAtOnce, untilStopped}
	for seed, once := range []int{0, 0, 0, 1, 2} {
		miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
			c.Deploy(func(ctx context.Context, n *miwtest.Node) error { return declareVariedWork(n, onces[once]).Run(ctx) })
			rng := rand.New(rand.NewPCG(uint64(seed), 0))
			time.Sleep(80 * time.Second)
			for range 6 {
				n := c.Node(0)
				shown := commandLine.shownKeys(t, n)
				keys := slices.Sorted(maps.Keys(shown))
				for _, key := range keys {
					seen[shown[key]] = true
					commandLine.run(t, n, "why", key).ends(0).shows(key, "\n  ")
				}
				commandLine.run(t, n, "why", "unknown").ends(1).complains(`no workload or worker is named "unknown", and no singleton has used that key`)
				commandLine.run(t, n, "why", "miw/unknown").ends(1).complains("is not a singleton")
				disturb(c, rng, keys)
				time.Sleep([]time.Duration{time.Millisecond, time.Second, 15 * time.Second}[rng.IntN(3)])
			}
		}, func(c *miwtest.Config) { c.Seed = uint64(seed + 1) })
	}
	for _, state := range []string{"held", "barred", "paused", "unowned", "failing", "overdue"} {
		if !seen[state] {
			t.Errorf("no key was %s", state)
		}
	}
}

func TestWhy_SaysWhatAKeyIs(t *testing.T) {
	commandLine := newSimulatedCLI(t)
	for _, tc := range []struct {
		once coord.Func
		want map[string][]string
	}{
		{failAtOnce, map[string][]string{
			"migrate":        {"it is a Once", "no database"},
			"good/singleton": {`it waits until "migrate" has succeeded once`},
			"good-group":     {`it waits until "migrate" has succeeded once`},
		}},
		{func(context.Context, *miwnode.Lease) error { return nil }, map[string][]string{
			"lock":                         {"The key lock is active.", "as a lock", "waits for it"},
			"pool#1":                       {"it is a slot", "has held pool#1"},
			"pool":                         {"has held pool#0", "has held pool#1"},
			"nightly":                      {"Nobody holds the key nightly.", "is barred"},
			"miw/group/good-group/planner": {"it is the cluster's own work", "has held"},
			"unplanned":                    {"the group cannot be planned", "no plan"},
			"schedules/good-schedule":      {"the status lists it as overdue"},
		}},
	} {
		miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
			c.Deploy(func(ctx context.Context, n *miwtest.Node) error { return declareVariedWork(n, tc.once).Run(ctx) })
			time.Sleep(90 * time.Second)
			for key, want := range tc.want {
				if r := commandLine.run(t, c.Node(0), "why", key).ends(0).shows(want...); strings.Contains(r.out, "miwnode move") {
					t.Errorf("%s is explained like a singleton that runs:\n%s", key, r.out)
				}
			}
		})
	}
}

func TestWhy_SaysWhyASingletonIsWhereItIs(t *testing.T) {
	commandLine := newSimulatedCLI(t)
	deploy := func(c *miwtest.Cluster) {
		c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
			app := n.App()
			app.Singleton("mailer", untilStopped)
			app.Singleton("warm", untilStopped, func(c *miwnode.SingletonConfig) { c.Prepare = func(context.Context) error { return nil } })
			return app.Run(ctx)
		})
		time.Sleep(10 * time.Second)
	}
	why := func(t *testing.T, c *miwtest.Cluster, key, reason string) {
		t.Helper()
		time.Sleep(5 * time.Second)
		commandLine.run(t, c.Node(0), "why", key).ends(0).shows("The singleton "+key+" is active.", reason, "not moved when a replica joins; miwnode move KEY --to NODE")
	}
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		deploy(c)
		why(t, c, "warm", "singletons with Prepare keep the order of arrival")
		for _, key := range []string{"mailer", "warm"} {
			c.Move(key, (c.Owner(key)+1)%3)
			why(t, c, key, "chosen because a move named it")
		}
		c.Drain(c.Owner("mailer"))
		why(t, c, "mailer", "chosen because it had the least work (0) of 2 waiting replicas")
	})
}

func TestWhy_Undeclared(t *testing.T) {
	commandLine := newSimulatedCLI(t)
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		keys := []string{"kept", "dropped"}
		c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
			app := n.App()
			app.Group("g", keys, func(ctx context.Context, _ string, l *miwnode.Lease) error { return untilStopped(ctx, l) })
			for _, key := range keys {
				app.Singleton(key+"-singleton", untilStopped)
				app.Schedule(key+"-schedule", "@daily", func(context.Context, miwnode.ScheduleRun) error { return nil })
			}
			return app.Run(ctx)
		})
		c.WaitOwned("g/dropped", "dropped-singleton", "schedules/dropped-schedule")
		keys = keys[:1]
		for i := range c.Len() {
			c.Restart(i)
			c.WaitReady()
		}
		time.Sleep(15 * time.Second)
		for _, key := range []string{"g/dropped", "dropped-singleton", "schedules/dropped-schedule"} {
			commandLine.run(t, c.Node(0), "why", key).ends(0).shows("no replica declares it")
		}
		commandLine.run(t, c.Node(0), "why", "dropped").ends(1).complains("no replica declares")
		for i := range c.Len() {
			c.Drain(i)
		}
		time.Sleep(15 * time.Second)
		commandLine.run(t, c.Node(0), "why", "kept-singleton").ends(0).shows("any replica that declares it is draining")
	})
}
