package apptest

// These tests run in a bubble.

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/miwtest"
)

// cleanStops are the results with which work reports that its context is done.
var cleanStops = map[string]func(context.Context) error{
	"nil":           func(context.Context) error { return nil },
	"error":         context.Context.Err,
	"cause":         context.Cause,
	"wrapped error": func(ctx context.Context) error { return fmt.Errorf("consume: %w", ctx.Err()) },
	"wrapped cause": func(ctx context.Context) error { return fmt.Errorf("consume: %w", context.Cause(ctx)) },
}

func eachCleanStop(t *testing.T, f func(t *testing.T, c *miwtest.Cluster, log *leaseLog, result func(context.Context) error)) {
	t.Parallel()
	for name, result := range cleanStops {
		t.Run(name, func(t *testing.T) {
			log := new(leaseLog)
			miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) { f(t, c, log, result) }, func(c *miwtest.Config) { c.Log = log.logger() })
		})
	}
}

// acquireOnNewApp runs an App on node 0, and returns a lease of it.
func acquireOnNewApp(t *testing.T, c *miwtest.Cluster) (*miwnode.App, *miwnode.Lease) {
	app := c.Node(0).App()
	c.Node(0).Go(app.Run)
	l, err := app.Acquire(t.Context(), "import")
	expectErr(t, err, nil)
	return app, l
}

func TestUntilDrain_StopsWorkCleanly(t *testing.T) {
	testenv.SkipSlow(t)
	eachCleanStop(t, func(t *testing.T, c *miwtest.Cluster, log *leaseLog, result func(context.Context) error) {
		var began, ended atomic.Int32
		work := func(ctx context.Context, l *miwnode.Lease) error {
			until := l.UntilDrain(ctx)
			began.Add(1)
			defer ended.Add(1)
			if <-until.Done(); !errors.Is(context.Cause(until), miwnode.ErrDraining) || ctx.Err() != nil || !l.Valid() {
				t.Errorf("%s: the cause is %v, and that of the run %v", l.Key(), context.Cause(until), context.Cause(ctx))
			}
			if l.UntilDrain(ctx).Err() == nil {
				t.Errorf("%s: a context from after the drain is not done", l.Key())
			}
			return result(until)
		}
		app := c.Node(0).App()
		app.Singleton("mailer", work)
		app.Group("shards", []string{"a"}, func(ctx context.Context, _ string, l *miwnode.Lease) error { return work(ctx, l) })
		app.Worker("indexer", func(ctx context.Context, r miwnode.WorkerRun) error { return work(ctx, r.Lease) })
		c.Node(0).Go(app.Run)
		expect := func(limit time.Duration, what string, begun, done int32) {
			t.Helper()
			c.Until(limit, what, func() bool { return began.Load() == begun && ended.Load() == done })
		}
		expect(time.Minute, "all work to begin", 3, 0)
		expectErr(t, app.Workers().Reload(t.Context(), "indexer", miwnode.WorkerChange{}), nil)
		expect(time.Second, "the worker to restart", 4, 1)
		expectErr(t, app.Workers().Stop(t.Context(), "indexer"), nil)
		expect(time.Second, "the worker to stop", 4, 2)
		expectErr(t, app.Workers().Start(t.Context(), "indexer"), nil)
		expect(time.Second, "the worker to start", 5, 2)
		expectErr(t, app.Drain(timeLimit(t, time.Second)), nil)
		expectErr(t, app.Undrain(t.Context()), nil)
		expect(time.Second, "all work to resume", 8, 5)
		wantAttention(t, c)
		before := time.Now()
		if c.Stop(0); ended.Load() != 8 || time.Since(before) > 10*time.Second {
			t.Errorf("%d runs have ended after a shutdown of %v", ended.Load(), time.Since(before))
		}
		if lines := log.matching(`level=(WARN|ERROR).* (key|worker)=|run failed|backoff`); len(lines) > 0 {
			t.Errorf("logged %q", lines)
		}
	})
}

func TestUntilDrain_OnceThatItEndsRunsAgain(t *testing.T) {
	eachCleanStop(t, func(t *testing.T, c *miwtest.Cluster, log *leaseLog, result func(context.Context) error) {
		var runs atomic.Int32
		app := c.Node(0).App()
		app.Once("migrate", func(ctx context.Context, l *miwnode.Lease) error {
			if ctx = l.UntilDrain(ctx); runs.Add(1) > 1 {
				return nil
			}
			<-ctx.Done()
			return result(ctx)
		})
		app.Singleton("mailer", hold)
		c.Node(0).Go(app.Run)
		c.Until(time.Minute, "the first run", func() bool { return runs.Load() == 1 })
		expectErr(t, app.Drain(timeLimit(t, time.Second)), nil)
		expectErr(t, app.Undrain(t.Context()), nil)
		if c.WaitOwned("mailer"); runs.Load() != 2 {
			t.Errorf("the migration ran %d times, want 2", runs.Load())
		}
		if lines := log.matching(`level=(WARN|ERROR).* key=`); len(lines) > 0 {
			t.Errorf("logged %q", lines)
		}
	})
}

func TestUntilDrain_LosesAScheduledRun(t *testing.T) {
	testenv.SkipSlow(t)
	eachCleanStop(t, func(t *testing.T, c *miwtest.Cluster, _ *leaseLog, result func(context.Context) error) {
		var began atomic.Int32
		app := c.Node(0).App()
		schedule := func(name string, first func(context.Context, *miwnode.Lease) error) {
			app.Schedule(name, "* * * * *", func(ctx context.Context, r miwnode.ScheduleRun) error {
				if r.Attempt > 1 {
					return r.Lease.UntilDrain(ctx).Err()
				}
				began.Add(1)
				return first(ctx, r.Lease)
			}, func(c *miwnode.ScheduleConfig) { c.RetryLost = 1 })
		}
		schedule("stops", func(ctx context.Context, l *miwnode.Lease) error {
			ctx = l.UntilDrain(ctx)
			<-ctx.Done()
			return result(ctx)
		})
		schedule("fails", func(ctx context.Context, l *miwnode.Lease) error {
			<-l.UntilDrain(ctx).Done()
			return errors.New("rpc error: code = Canceled")
		})
		schedule("finishes", func(ctx context.Context, l *miwnode.Lease) error {
			step, cancel := context.WithTimeout(ctx, time.Nanosecond)
			defer cancel()
			<-l.UntilDrain(step).Done()
			return hold(ctx, l)
		})
		c.Node(0).Go(app.Run)
		c.Until(2*time.Minute, "the runs to begin", func() bool { return began.Load() == 3 })
		time.Sleep(time.Second)
		expectErr(t, app.Drain(timeLimit(t, time.Second)), nil)
		expectErr(t, app.Undrain(t.Context()), nil)
		time.Sleep(5 * time.Second)
		for name, want := range map[string][3]uint64{"stops": {1, 0, 1}, "fails": {1, 0, 1}, "finishes": {0, 0, 1}} {
			job, _ := c.Node(0).View().Job("schedules/" + name)
			if s := job.Schedule; [3]uint64{s.Lost, s.Failed, s.Succeeded} != want {
				t.Errorf("%s has the record %v, want %v lost, failed and succeeded", name, s, want)
			}
		}
	})
}

func TestUntilDrain_CauseOfAnAcquiredLease(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		text     string
		draining bool
		end      func(*miwtest.Cluster, *miwnode.Lease)
	}{
		{"asked to finish: instance drained", true, func(c *miwtest.Cluster, _ *miwnode.Lease) { c.Drain(0) }},
		{"lease revoked", false, func(c *miwtest.Cluster, l *miwnode.Lease) { c.Revoke(l.Key()) }},
		{"lease lost", false, func(c *miwtest.Cluster, _ *miwnode.Lease) { c.Isolate(0) }},
		{"lease released", false, func(_ *miwtest.Cluster, l *miwnode.Lease) { _ = l.Release(context.Background()) }},
	} {
		miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
			_, l := acquireOnNewApp(t, c)
			defer l.Release(t.Context())
			first, second := l.UntilDrain(context.Background()), l.UntilDrain(context.Background())
			child, cancel := context.WithCancel(second)
			defer cancel()
			tc.end(c, l)
			<-child.Done()
			for i, ctx := range []context.Context{first, second, child, l.UntilDrain(t.Context())} {
				if cause := context.Cause(ctx); !strings.HasSuffix(fmt.Sprint(cause), tc.text) || errors.Is(cause, miwnode.ErrDraining) != tc.draining {
					t.Errorf("context %d has the cause %v, want %q", i, cause, tc.text)
				}
			}
			if tc.draining {
				expectErr(t, l.Checkpoint(l.Context(), []byte("offset")), nil)
				expectErr(t, l.Release(first), nil)
			}
		})
	}
}

func TestUntilDrain_FollowsItsParent(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		_, l := acquireOnNewApp(t, c)
		defer l.Release(t.Context())
		type key int
		late, began := errors.New("too late"), time.Now()
		parent, cancel := context.WithTimeoutCause(t.Context(), time.Second, late)
		defer cancel()
		all := []context.Context{l.UntilDrain(context.WithValue(parent, key(0), []int{0})), l.UntilDrain(context.WithValue(parent, key(1), []int{1}))}
		other := l.UntilDrain(t.Context())
		for i, ctx := range all {
			if <-ctx.Done(); ctx.Value(key(i)) == nil || ctx.Value(key(1-i)) != nil {
				t.Errorf("context %d has the values %v and %v", i, ctx.Value(key(0)), ctx.Value(key(1)))
			}
			if deadline, _ := ctx.Deadline(); deadline.Sub(began) != time.Second || ctx.Err() != context.DeadlineExceeded || context.Cause(ctx) != late {
				t.Errorf("context %d has the deadline %v, the error %v and the cause %v", i, deadline, ctx.Err(), context.Cause(ctx))
			}
		}
		expectErr(t, other.Err(), nil)
		if (*miwnode.Lease)(nil).UntilDrain(parent) != parent {
			t.Error("a nil lease has changed the context")
		}
	})
}

// The test measures the whole process, so it is not parallel.
func TestUntilDrain_RepeatedCallsRetainNothing(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		_, l := acquireOnNewApp(t, c)
		defer l.Release(t.Context())
		usage := func() (goroutines, objects int) {
			synctest.Wait()
			runtime.GC()
			var m runtime.MemStats
			runtime.ReadMemStats(&m)
			return runtime.NumGoroutine(), int(m.HeapObjects)
		}
		type key struct{}
		goroutines, objects := usage()
		for i := range 20_000 {
			step, cancel := context.WithCancel(t.Context())
			for _, ctx := range []context.Context{context.Background(), t.Context(), context.WithValue(t.Context(), key{}, i), step} {
				expectErr(t, l.UntilDrain(ctx).Err(), nil)
			}
			if cancel(); i%100 == 0 {
				synctest.Wait()
			}
		}
		if g, o := usage(); g > goroutines+10 || o > objects+5000 {
			t.Errorf("the calls have retained %d goroutines and %d objects", g-goroutines, o-objects)
		}
	}, func(c *miwtest.Config) { c.Nodes = 1 })
}

func TestUntilDrain_IsNamedWhileWorkDelaysAShutdown(t *testing.T) {
	t.Parallel()
	log := new(leaseLog)
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		app := c.Node(0).App()
		app.Singleton("mailer", func(ctx context.Context, _ *miwnode.Lease) error { <-ctx.Done(); return nil })
		c.Node(0).Go(app.Run)
		c.WaitOwned("mailer")
		c.Stop(0)
	}, func(c *miwtest.Config) { c.Log = log.logger() })
	if len(log.matching(`waiting for a run to return.*Lease\.UntilDrain.* key=mailer`)) == 0 {
		t.Errorf("logged only %q", log.matching("key=mailer"))
	}
}

// Ensures that a loop that ends on context.Canceled ends, although net/http returns the cause.
func TestContexts_CausesMatchCanceled(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	for name, stop := range map[string]func(c *miwtest.Cluster){
		"drain":    func(c *miwtest.Cluster) { c.Drain(0) },
		"shutdown": func(c *miwtest.Cluster) { c.Stop(0) },
		"crash":    func(c *miwtest.Cluster) { c.Crash(0) },
		"loss":     func(c *miwtest.Cluster) { c.Isolate(0) },
		"revoke":   func(c *miwtest.Cluster) { c.Revoke("s") },
		"stall":    func(*miwtest.Cluster) {},
	} {
		t.Run(name, func(t *testing.T) {
			miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
				app, contexts := c.Node(0).App(), make(chan []context.Context, 1)
				var deployed context.Context
				app.Singleton("s", func(ctx context.Context, l *miwnode.Lease) error {
					lock, err := app.Acquire(ctx, "lock")
					if err != nil {
						return err
					}
					defer lock.Release(ctx)
					select {
					case contexts <- []context.Context{ctx, l.Context(), l.UntilDrain(ctx), lock.Context(), lock.UntilDrain(t.Context())}:
					default:
					}
					<-ctx.Done()
					return nil
				}, func(c *miwnode.SingletonConfig) { c.StallTimeout = time.Minute })
				c.Node(0).Go(func(ctx context.Context) error {
					deployed = ctx
					return app.Run(ctx)
				})
				all := <-contexts
				stop(c)
				if name == "crash" || name == "shutdown" {
					all = append(all, deployed)
				}
				for i, ctx := range all {
					if <-ctx.Done(); !errors.Is(context.Cause(ctx), context.Canceled) {
						t.Errorf("context %d has the cause %v", i, context.Cause(ctx))
					}
				}
			})
		})
	}
}

func TestUntilDrain_OfItsOwnResult(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		_, l := acquireOnNewApp(t, c)
		first := l.UntilDrain(t.Context())
		for _, ctx := range []context.Context{first, l.UntilDrain(t.Context())} {
			if l.UntilDrain(ctx) != ctx || ctx.Done() != first.Done() {
				t.Error("a call has added a context")
			}
		}
		c.Drain(0)
		<-l.UntilDrain(first).Done()
		expectErr(t, l.Release(t.Context()), nil)
	})
}
