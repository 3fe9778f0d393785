package apptest

// These tests run in a bubble.

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/miwtest"
)

// obstacles are the states in which a replica grants a background job nothing.
var obstacles = map[string]func(*miwtest.Cluster){
	"cordon":   cordon,
	"drain":    func(c *miwtest.Cluster) { c.Drain(0) },
	"shutdown": func(c *miwtest.Cluster) { go c.Stop(0) },
}

// declarations declare one run of each type of work.
var declarations = map[string]func(*miwnode.App, coord.Func){
	"singleton": func(app *miwnode.App, work coord.Func) { app.Singleton("s", work) },
	"once":      func(app *miwnode.App, work coord.Func) { app.Once("o", work) },
	"workload": func(app *miwnode.App, work coord.Func) {
		app.Group("g", []string{"a"}, func(ctx context.Context, _ string, l *miwnode.Lease) error { return work(ctx, l) })
	},
	"schedule": func(app *miwnode.App, work coord.Func) {
		app.Schedule("r", "@every 5s", func(ctx context.Context, r miwnode.ScheduleRun) error { return work(ctx, r.Lease) },
			func(c *miwnode.ScheduleConfig) { c.Timeout = time.Hour })
	},
	"worker": func(app *miwnode.App, work coord.Func) {
		app.Worker("w", func(ctx context.Context, r miwnode.WorkerRun) error { return work(ctx, r.Lease) })
	},
}

// Ensures that a run gets its locks during all of the drain timeout, not only in its first half.
func TestAcquire_InARun(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	for state, enter := range obstacles {
		for kind, declare := range declarations {
			t.Run(state+"/"+kind, func(t *testing.T) {
				miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
					app := c.Node(0).App()
					var began, finished atomic.Bool
					declare(app, func(ctx context.Context, own *miwnode.Lease) error {
						if began.Swap(true) {
							return hold(ctx, own)
						}
						defer finished.Store(true)
						for i := range 28 {
							var l *miwnode.Lease
							var err error
							switch key := fmt.Sprint("account:", i%4); i % 3 {
							case 0:
								l, err = app.Acquire(ctx, key)
							case 1:
								l, err = app.Acquire(own.Context(), key, miwnode.WaitAtMost(time.Second))
							default:
								l, err = coord.Acquire(context.WithoutCancel(ctx), c.Node(0), key)
							}
							if err != nil {
								t.Errorf("lock %d: %v", i, err)
								return nil
							}
							l.Draining() // a request lock would then be refused the key
							time.Sleep(time.Second)
							expectErr(t, errors.Join(context.Cause(l.Context()), l.Release(ctx)), nil)
						}
						return nil
					})
					c.Node(0).Go(app.Run)
					c.Until(time.Minute, "the run to begin", began.Load)
					enter(c)
					c.Until(30*time.Second, "the run to finish", finished.Load)
					c.Stop(0)
				})
			})
		}
	}
}

// Ensures that a lock lasts exactly as long as its run may continue, whenever it was granted.
func TestAcquire_InARunEndsWithItsDrainTimeout(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	for _, state := range []string{"drain", "shutdown"} {
		for _, timeout := range []time.Duration{10 * time.Second, 30 * time.Second, 40 * time.Second} {
			t.Run(fmt.Sprint(state, timeout), func(t *testing.T) {
				miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
					app := c.Node(0).App()
					var finished atomic.Bool
					app.Singleton("s", func(ctx context.Context, own *miwnode.Lease) error {
						defer finished.Store(true)
						early, err := app.Acquire(ctx, "early")
						expectErr(t, err, nil)
						<-own.Draining()
						drained := time.Now()
						time.Sleep(timeout - time.Second)
						late, err := app.Acquire(ctx, "late")
						expectErr(t, err, nil)
						expectErr(t, early.Context().Err(), nil)
						if _, err := app.Acquire(ctx, "job", miwnode.RequestLock(false)); !errors.Is(err, miwnode.ErrDraining) && !errors.Is(err, miwnode.ErrClosing) {
							t.Errorf("a background job: %v", err)
						}
						if _, err := app.Acquire(context.WithoutCancel(ctx), "late"); err == nil {
							t.Error("a held key was granted")
						}
						for _, l := range []*miwnode.Lease{early, late} {
							<-l.Context().Done()
							expectErr(t, l.Release(ctx), nil)
						}
						if took := time.Since(drained); (took - timeout).Abs() > 100*time.Millisecond {
							t.Errorf("the wait and the locks ended after %v", took)
						}
						return nil
					}, func(c *miwnode.SingletonConfig) { c.Drain.Timeout = timeout })
					c.Node(0).Go(app.Run)
					c.WaitOwned("s", "early")
					obstacles[state](c)
					c.Until(5*time.Minute, "the run to finish", finished.Load)
					c.Stop(0)
				})
			})
		}
	}
}

// Ensures that a goroutine that a run has left behind keeps waiting for its lock.
func TestAcquire_OutlivesItsRun(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		app, other := c.Node(0).App(), c.Node(1).App()
		c.Node(1).Go(other.Run)
		held, result := mustAcquire(t, other, "k"), make(chan error, 1)
		app.Once("start", func(ctx context.Context, _ *miwnode.Lease) error {
			go func() {
				l, err := app.Acquire(context.WithoutCancel(ctx), "k")
				if err == nil {
					err = l.Release(ctx)
				}
				result <- err
			}()
			time.Sleep(time.Second)
			return nil
		})
		c.Node(0).Go(app.Run)
		time.Sleep(time.Minute)
		expectErr(t, held.Release(t.Context()), nil)
		expectErr(t, <-result, nil)
	})
}

// Ensures that releasing its locks does not make a run outlast the stop budget, which would end the process.
func TestAcquire_InARunThatLosesItsLease(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	for _, state := range []string{"ready", "cordoned", "other context"} {
		for _, releaseAfter := range []time.Duration{5 * time.Second, time.Hour} {
			t.Run(fmt.Sprint(state, releaseAfter), func(t *testing.T) {
				miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
					app, late := c.Node(0).App(), make(chan time.Duration, 1)
					app.Singleton("s", func(ctx context.Context, own *miwnode.Lease) error {
						var lost atomic.Int64
						defer context.AfterFunc(ctx, func() { lost.Store(int64(c.Elapsed())) })()
						defer func() { <-ctx.Done(); time.Sleep(time.Millisecond); late <- c.Elapsed() - time.Duration(lost.Load()) }()
						lockCtx := ctx
						switch state {
						case "cordoned":
							cordon(c)
							time.Sleep(time.Second) // so that the two sessions are renewed at different times
						case "other context":
							lockCtx = context.Background()
						}
						for i := range 20 {
							l, err := app.Acquire(lockCtx, fmt.Sprint("k", i))
							if err != nil {
								return err
							}
							defer l.Release(lockCtx)
						}
						c.Isolate(0)
						own.Sleep(ctx, releaseAfter)
						return nil
					})
					c.Node(0).Go(app.Run)
					if d := <-late; d > 100*time.Millisecond {
						t.Errorf("the run returned %v after its context ended", d)
					}
					c.Crash(0)
				})
			})
		}
	}
}
