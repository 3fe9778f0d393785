package apptest

// These tests run in a bubble.

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/miwtest"
)

func TestLease_SleepSuspendsTheStallTimeout(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		var ended atomic.Bool
		deploy(c, func(_ int, app *miwnode.App) {
			app.Singleton("poller", func(ctx context.Context, l *miwnode.Lease) error {
				if ended.Load() {
					return hold(ctx, l)
				}
				defer ended.Store(true)
				for _, d := range []time.Duration{time.Minute, 0, time.Millisecond, -time.Second} {
					time.Sleep(900 * time.Millisecond)
					if began := time.Now(); !l.Sleep(ctx, d) || time.Since(began) != max(d, 0) {
						t.Errorf("a sleep of %v ended after %v: %v", d, time.Since(began), context.Cause(ctx))
					}
				}
				if <-ctx.Done(); !errors.Is(context.Cause(ctx), miwnode.ErrStalled) {
					t.Errorf("got %v, want a stall", context.Cause(ctx))
				}
				return nil
			}, func(cfg *miwnode.SingletonConfig) { cfg.StallTimeout = time.Second })
		})
		c.Until(70*time.Second, "the stall after the last sleep", ended.Load)
	})
}

func TestLease_SleepEndsWhenTheWorkShouldFinish(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		var began, woke atomic.Int32
		work := func(ctx context.Context, l *miwnode.Lease) error {
			began.Add(1)
			if !l.Sleep(ctx, time.Hour) && ctx.Err() == nil && !l.Sleep(ctx, 0) {
				woke.Add(1)
			}
			return nil
		}
		app := c.Node(0).App()
		app.Singleton("mailer", work)
		app.Group("shards", []string{"a"}, func(ctx context.Context, _ string, l *miwnode.Lease) error { return work(ctx, l) })
		app.Schedule("report", "@every 1s", func(ctx context.Context, r miwnode.ScheduleRun) error { return work(ctx, r.Lease) })
		app.Worker("indexer", func(ctx context.Context, r miwnode.WorkerRun) error { return work(ctx, r.Lease) })
		c.Node(0).Go(app.Run)
		c.Until(time.Minute, "all work to sleep", func() bool { return began.Load() == 4 })
		if w := serve(app.InsecureAdminHandler(), "POST", "/v1/"+running(c, "workers/")[0]+"/reload", "", "{}"); w.Code >= 300 {
			t.Fatal(w.Body)
		}
		c.Until(5*time.Second, "the worker to restart", func() bool { return woke.Load() == 1 && began.Load() == 5 })
		c.Drain(0)
		c.Until(time.Second, "all work to wake", func() bool { return woke.Load() == 5 })
	})
}

func TestLease_SleepEndsWithEitherContext(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		app := c.Node(0).App()
		c.Node(0).Go(app.Run)
		lease, err := app.Acquire(t.Context(), "order:1")
		if err != nil {
			t.Fatal(err)
		}
		began := time.Now()
		for _, l := range []*miwnode.Lease{lease, nil} {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			if !l.Sleep(ctx, time.Millisecond) || l.Sleep(ctx, time.Hour) {
				t.Errorf("nil lease: %v: want true before the deadline, and false at it", l == nil)
			}
		}
		released := make(chan error)
		time.AfterFunc(time.Second, func() { released <- lease.Release(t.Context()) })
		if lease.Sleep(t.Context(), time.Hour) || time.Since(began) != 3*time.Second {
			t.Errorf("the sleeps ended after %v, want 3s", time.Since(began))
		}
		if err := <-released; err != nil {
			t.Error(err)
		}
	})
}

func TestLease_SleepThatADrainEndsLosesAScheduledRun(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		var began, finished atomic.Int32
		app, retry := c.Node(0).App(), func(c *miwnode.ScheduleConfig) { c.RetryLost = 1 }
		app.Schedule("sleeps", "* * * * *", func(ctx context.Context, r miwnode.ScheduleRun) error {
			if began.Add(1); r.Lease.Sleep(ctx, 10*time.Second) {
				finished.Add(1)
			}
			return nil
		}, retry)
		app.Schedule("watches", "* * * * *", func(_ context.Context, r miwnode.ScheduleRun) error {
			began.Add(1)
			<-r.Lease.Draining()
			return nil // a success, as in 0.3.0
		}, retry)
		c.Node(0).Go(app.Run)
		c.Until(2*time.Minute, "both runs to begin", func() bool { return began.Load() == 2 })
		c.Drain(0)
		time.Sleep(3 * time.Second)
		c.Undrain(0)
		time.Sleep(20 * time.Second)
		for name, lost := range map[string]uint64{"sleeps": 1, "watches": 0} {
			if job, _ := c.Node(0).View().Job("schedules/" + name); job.Schedule.Lost != lost || job.Schedule.Succeeded != 1 {
				t.Errorf("%s has the record %v, want %d lost and 1 succeeded", name, job.Schedule, lost)
			}
		}
		if finished.Load() != 1 {
			t.Errorf("the work has finished %d times, want 1", finished.Load())
		}
		wantAttention(t, c)
	})
}
