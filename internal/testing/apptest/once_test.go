// The tests of this file run in a bubble.

package apptest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/app/service"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/miwtest"
	"github.com/miwnode/miwnode/node"
)

// lines collects text from several goroutines.
type lines struct {
	mu  sync.Mutex
	all []string
}

func (l *lines) add(format string, args ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = append(l.all, fmt.Sprintf(format, args...))
}

func (l *lines) Write(p []byte) (int, error) {
	l.add("%s", p)
	return len(p), nil
}

func (l *lines) get() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.all)
}

// with returns the lines that contain text.
func (l *lines) with(text string) []string {
	return slices.DeleteFunc(l.get(), func(line string) bool { return !strings.Contains(line, text) })
}

func (l *lines) asLog(c *miwtest.Config) { c.Log = slog.New(slog.NewTextHandler(l, nil)) }

func TestOnce_WorkAndReadinessWait(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	var log lines
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		var steps lines
		finish := make(chan struct{})
		deploy(c, func(_ int, app *miwnode.App) {
			declareEach(app, func() error { steps.add("work"); return nil })
			app.Once("first", func(context.Context, *miwnode.Lease) error { steps.add("first"); return nil })
			app.Once("second", func(context.Context, *miwnode.Lease) error { <-finish; steps.add("second"); return nil })
		})
		time.Sleep(time.Minute)
		for i := range c.Len() {
			n := c.Node(i)
			if err := n.ReadyErr(); !errors.Is(err, fsm.ErrNotReady) || !strings.Contains(err.Error(), `"second"`) || syncutil.IsClosed(n.Ready()) || n.Status().Ready {
				t.Errorf("node %d during the second step: %v", i, err)
			}
		}
		wantAttention(t, c, "unowned mailer", "unowned schedules", "unowned shards", "unowned workers")
		if item := c.Node(0).Attention().Items[0]; item.Detail != `it waits until "second" has succeeded once` {
			t.Errorf("the reason is %q", item.Detail)
		}
		close(finish)
		c.WaitReady()
		c.WaitOwned("mailer", "shards/a", "schedules/report")
		for i := range c.Len() {
			<-c.Node(i).Ready()
			c.Restart(i)
			c.WaitReady()
		}
		if got := slices.Compact(steps.get()); !slices.Equal(got, []string{"first", "second", "work"}) || len(steps.with("s")) != 2 {
			t.Errorf("steps: %q", steps.get())
		}
		if warnings := log.with("level=WARN"); len(warnings) != 1 || !strings.Contains(warnings[0], "work is unowned") {
			t.Errorf("warnings: %q", warnings)
		}
	}, func(c *miwtest.Config) { c.Nodes = 6 }, log.asLog)
}

// Each replica but the first restarts with a Once that ends its process. The keys differ, so that
// none has to wait for the lease of a replica that has crashed.
func TestOnce_CrashLeavesTheQuorum(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	for _, size := range []int{2, 3, 5} {
		miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
			var upgraded atomic.Bool
			began := make(chan struct{}, size)
			deploy(c, func(i int, app *miwnode.App) {
				app.Singleton("mailer", func(ctx context.Context, _ *miwnode.Lease) error { <-ctx.Done(); return nil })
				if upgraded.Load() {
					app.Once(fmt.Sprint("migrate-", i), func(ctx context.Context, _ *miwnode.Lease) error {
						began <- struct{}{}
						<-ctx.Done()
						return nil
					})
				}
			})
			c.WaitOwned("mailer")
			upgraded.Store(true)
			for i := 1; i < size; i++ {
				c.Crash(i)
				c.Start(i)
				select {
				case <-began:
				case <-time.After(time.Minute):
					t.Fatalf("the Once of replica %d of %d does not start", i, size)
				}
				c.Crash(i)
			}
			time.Sleep(time.Minute)
			c.WaitOwner("mailer", 0)
		}, func(c *miwtest.Config) { c.Nodes = size })
	}
}

// Neither a Once that all replicas wait for nor one that is done changes the voters.
func TestOnce_KeepsTheVoters(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	var log lines
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		deploy(c, func(_ int, app *miwnode.App) {
			app.Once("migrate", func(context.Context, *miwnode.Lease) error { time.Sleep(5 * time.Second); return nil })
		})
		for range 3 {
			for i := range c.Len() {
				c.Crash(i)
			}
			for i := range c.Len() {
				c.Start(i)
			}
			time.Sleep(time.Minute)
			c.WaitReady()
		}
		if demoted := log.with("member demoted"); len(demoted) > 0 {
			t.Errorf("%q", demoted)
		}
	}, log.asLog)
}

func TestOnce_FailureHaltsOnlyTheNewReplica(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		var upgraded, fixed atomic.Bool
		deploy(c, func(i int, app *miwnode.App) {
			app.Group("shards", miwnode.Shards(6), holdKey)
			if i == 0 && upgraded.Load() {
				app.Once("migrate", func(context.Context, *miwnode.Lease) error {
					if !fixed.Load() {
						return errors.New("no such table")
					}
					return nil
				})
			}
		})
		time.Sleep(10 * time.Second)
		upgraded.Store(true)
		c.Restart(0)
		time.Sleep(time.Minute)
		if c.Node(0).ReadyErr() == nil || len(c.Keys(0)) > 0 || len(running(c, "shards/")) != 6 {
			t.Fatalf("ready: %v; its work: %v; all work: %v", c.Node(0).ReadyErr(), c.Keys(0), running(c, "shards/"))
		}
		c.WaitReady(1, 2)
		wantAttention(t, c, "failing migrate")
		fixed.Store(true)
		c.Until(2*time.Minute, "work on the new replica", func() bool { return c.Node(0).ReadyErr() == nil && len(c.Keys(0)) == 2 })
		time.Sleep(10 * time.Second) // until its peers have its next report
		wantAttention(t, c)
	})
}

func TestOnce_InterruptedRunIsRepeatedAndResumes(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	for name, interrupt := range map[string]func(*miwtest.Cluster, int){
		"crash":         (*miwtest.Cluster).Crash,
		"lost session":  (*miwtest.Cluster).LoseSession,
		"drain timeout": (*miwtest.Cluster).Drain,
		"revocation":    func(c *miwtest.Cluster, _ int) { c.Revoke("migrate") },
	} {
		t.Run(name, func(t *testing.T) {
			miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
				var runs lines
				deploy(c, func(_ int, app *miwnode.App) {
					app.Singleton("mailer", hold)
					app.Once("migrate", func(ctx context.Context, l *miwnode.Lease) error {
						at, err := l.LastCheckpoint(ctx)
						if runs.add("from %q", at); err != nil || at != nil {
							return err
						}
						err = l.Checkpoint(ctx, []byte("half"))
						<-ctx.Done()
						return err // nil, although the work is unfinished
					})
				})
				owner := c.WaitOwner("migrate")
				time.Sleep(time.Second)
				interrupt(c, owner)
				c.Until(time.Minute, "the work", func() bool { return c.Owner("mailer") >= 0 })
				if c.Running(owner) {
					c.WaitReady(owner) // also if it is drained, and so cannot get the lease
				}
				if want := []string{`from ""`, `from "half"`}; !slices.Equal(runs.get(), want) {
					t.Errorf("runs: %q, want %q", runs.get(), want)
				}
			})
		})
	}
}

type drainFunc func()

func (f drainFunc) RequestDrain() { f() }

func TestOnce_ReturnDuringADrain(t *testing.T) {
	t.Parallel()
	for watches, wantRuns := range map[string]int32{"nothing": 1, "Draining": 2, "Drainable": 2, "hook": 2, "Sleep": 2, "an earlier Sleep": 1} {
		var log lines
		miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
			var runs, batches atomic.Int32
			deploy(c, func(_ int, app *miwnode.App) {
				var told atomic.Bool
				app.Once("migrate", func(ctx context.Context, l *miwnode.Lease) error {
					if watches == "an earlier Sleep" {
						l.Sleep(ctx, time.Second)
					}
					for runs.Add(1); batches.Load() < 10; batches.Add(1) {
						if told.Load() || watches == "Sleep" && !l.Sleep(ctx, 0) || watches == "Draining" && syncutil.IsClosed(l.Draining()) {
							break
						}
						time.Sleep(time.Second)
					}
					return nil
				}, func(cfg *miwnode.SingletonConfig) {
					switch watches {
					case "Drainable":
						cfg.Drain.Drainable = func() coord.Drainable { return drainFunc(func() { told.Store(true) }) }
					case "hook":
						cfg.Hooks.Stopping = func(*miwnode.Lease, error) { told.Store(true) }
					}
				})
			})
			c.Until(time.Minute, "the third batch", func() bool { return batches.Load() >= 3 })
			c.Restart(0)
			c.Until(time.Minute, "the success", func() bool { return isDone(c, "migrate") })
			if runs.Load() != wantRuns || batches.Load() != 10 || len(log.with("run failed")) > 0 {
				t.Errorf("watching %s: %d runs, %d batches; %q", watches, runs.Load(), batches.Load(), log.with("run failed"))
			}
		}, log.asLog, func(c *miwtest.Config) { c.Nodes = 1 })
	}
}

func isDone(c *miwtest.Cluster, key string) bool {
	stored, ok := c.Node(0).View().Checkpoint(key)
	return ok && stored.Done
}

func TestOnce_ClientCannotCompleteIt(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		const secret = "0123456789abcdef"
		h := api.Handler(c.Node(0).Node, api.WithClientToken(secret))
		var last struct {
			Session string `json:"session_id"`
			Token   uint64
		}
		call := func(want int, method, path, format string, args ...any) {
			t.Helper()
			w := serve(h, method, path, secret, fmt.Sprintf(format, args...))
			if err := json.Unmarshal(w.Body.Bytes(), &last); err != nil || w.Code != want {
				t.Fatalf("%s: %d %s, want %d", path, w.Code, w.Body, want)
			}
		}
		write := func(want int, key string, token uint64) {
			t.Helper()
			call(want, "PUT", "/v1/checkpoints", `{"key":%q,"token":%d,"sequence":9,"value":"eA=="}`, key, token)
			call(want, "PUT", "/v1/checkpoints", `{"key":%q,"token":%d,"done":true}`, key, token)
		}
		acquireAndWrite := func(want int) {
			t.Helper()
			call(201, "POST", "/v1/sessions", `{"ttl":"5s"}`)
			call(200, "POST", "/v1/leases/acquire", `{"key":"migrate","session_id":%q,"wait":"2s"}`, last.Session)
			write(want, "migrate", last.Token)
		}
		acquireAndWrite(200)

		var token atomic.Uint64
		app := c.Node(0).App()
		app.Once("migrate", func(ctx context.Context, l *miwnode.Lease) error {
			if saved, err := l.LastCheckpoint(ctx); saved != nil || isDone(c, "migrate") {
				t.Errorf("the work continues from the client's checkpoint: %q, %v", saved, err)
			}
			token.Store(l.Token())
			time.Sleep(5 * time.Second)
			return nil
		})
		go func() { _ = app.Run(t.Context()) }()
		c.Until(time.Minute, "the work", func() bool { return token.Load() != 0 })
		write(403, "migrate", token.Load())
		write(409, "migrate", token.Load()+1000)
		c.WaitReady()
		acquireAndWrite(403)

		c.Drain(0) // its locks now have a session like that of a client
		lock, err := app.Acquire(t.Context(), "lock", miwnode.RequestLock(true))
		if err != nil {
			t.Fatal(err)
		}
		defer lock.Release(t.Context())
		write(403, "lock", lock.Token())
	}, func(c *miwtest.Config) { c.Nodes = 1 })
}

// fullState refuses checkpoints while full is set, as a state at its budget does.
type fullState struct {
	*node.Node
	full *atomic.Bool
}

func (c fullState) Submit(ctx context.Context, op fsm.Op) (*fsm.Result, error) {
	if _, ok := op.(*fsm.PutCheckpoint); ok && c.full.Load() {
		return &fsm.Result{Code: uint32(fsm.CodeOverloaded), Message: "full"}, nil
	}
	return c.Node.Submit(ctx, op)
}

func TestOnce_FullStateDoesNotRepeatIt(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{Nodes: 3})
		var full atomic.Bool
		full.Store(true)
		var steps lines
		var running sync.WaitGroup
		defer running.Wait()
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		for i := range 3 {
			app := service.NewApp(service.NewSimulated(fullState{c.Node(i), &full}, c.Node(i), slog.New(slog.DiscardHandler)), miwnode.Config{}).(*miwnode.App)
			app.Once("migrate", func(context.Context, *miwnode.Lease) error { steps.add("migrate"); return nil },
				func(cfg *miwnode.SingletonConfig) { cfg.StallTimeout = time.Second })
			app.Singleton("mailer", func(ctx context.Context, l *miwnode.Lease) error { steps.add("mailer"); return hold(ctx, l) })
			running.Go(func() { _ = app.Run(ctx) })
		}
		time.Sleep(time.Minute)
		if items := c.Node(0).Attention().Items; len(items) != 1 || items[0].Kind+" "+items[0].Key != "refused migrate" || len(steps.with("mailer")) != 1 {
			t.Errorf("needs attention: %+v; steps: %q", items, steps.get())
		}
		full.Store(false)
		c.WaitReady()
		if !slices.Equal(steps.get(), []string{"migrate", "mailer"}) {
			t.Errorf("steps: %q", steps.get())
		}
	})
}

// A deploy would otherwise stop the next replica while this one gives up its vote.
func TestOnce_SuccessDuringAStopDoesNotMakeTheReplicaReady(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		n := c.Node(0)
		app := n.App()
		app.Once("migrate", func(context.Context, *miwnode.Lease) error { <-n.Closing(); return nil })
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		go func() { _ = app.Run(ctx) }()
		c.WaitOwner("migrate")
		other, err := app.Acquire(ctx, "other") // prolongs the stop
		if err != nil {
			t.Fatal(err)
		}
		stopped := make(chan struct{})
		go func() { defer close(stopped); c.Stop(0) }()
		time.Sleep(5 * time.Second)
		if done, ok := n.View().Checkpoint("migrate"); !ok || !done.Done {
			t.Error("the migration has not succeeded")
		}
		if err := n.ReadyErr(); !errors.Is(err, fsm.ErrClosing) || syncutil.IsClosed(n.Ready()) {
			t.Errorf("readiness during the stop: %v", err)
		}
		_ = other.Release(ctx)
		<-stopped
	})
}

func TestCheckpoint_EphemeralNodeSaysSoOnce(t *testing.T) {
	t.Parallel()
	for ephemeral, want := range map[bool]int{true: 1, false: 0} {
		var log lines
		miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
			deploy(c, func(_ int, app *miwnode.App) {
				app.Singleton("outbox", func(ctx context.Context, l *miwnode.Lease) error { return l.Checkpoint(ctx, []byte("1")) })
			})
			time.Sleep(10 * time.Second)
			synctest.Wait()
			if got := log.with("loses its checkpoints"); len(got) != want || len(c.Runs("outbox")) < 2 {
				t.Errorf("ephemeral=%v: %q after %d runs", ephemeral, got, len(c.Runs("outbox")))
			}
		}, log.asLog, func(c *miwtest.Config) {
			c.Nodes, c.Edit = 1, func(_ int, cfg *node.Config) { cfg.Ephemeral = ephemeral }
		})
	}
}
