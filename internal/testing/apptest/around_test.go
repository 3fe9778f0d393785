// The tests of this file run in a bubble.

package apptest

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/miwtest"
)

func withAround(around func(context.Context, miwnode.RunInfo, func(context.Context) error) error) func(*miwtest.Config) {
	return func(c *miwtest.Config) {
		c.AppOptions = append(c.AppOptions, func(c *miwnode.Config) { c.Around = around })
	}
}

type aroundKey struct{}

func TestAround_WrapsEveryKindAndReplacesItsContext(t *testing.T) {
	t.Parallel()
	for _, kind := range workKinds {
		t.Run(kind.name, func(t *testing.T) {
			var goroutineReturned atomic.Bool
			var results chan error
			around := func(_ context.Context, info miwnode.RunInfo, run func(context.Context) error) error {
				scheduled := !info.Due.IsZero() && info.Attempt == 1
				if info.Kind != kind.kind || info.Name != "w" || info.Lease == nil || scheduled != (kind.kind == "schedule") {
					t.Errorf("Around got %+v", info)
				}
				err := run(context.WithValue(context.Background(), aroundKey{}, "value"))
				if !goroutineReturned.Load() {
					t.Error("run has returned before its goroutine")
				}
				results <- err
				return err
			}
			miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
				results = make(chan error, 10)
				keys := make(chan string, 10)
				deploy(c, func(_ int, app *miwnode.App) {
					kind.declare(app, func(ctx context.Context, l *miwnode.Lease) error {
						l.Go(func(ctx context.Context) error {
							if ctx.Value(aroundKey{}) != "value" || !coord.InRun(ctx) {
								t.Error("the context lacks the values of Around or of the run")
							}
							<-ctx.Done()
							time.Sleep(100 * time.Millisecond)
							goroutineReturned.Store(true)
							return nil
						})
						keys <- l.Key()
						<-ctx.Done()
						return context.Cause(ctx)
					})
				})
				c.Revoke(<-keys)
				if err := <-results; !errors.Is(err, miwnode.ErrRevoked) {
					t.Errorf("run returned %v, want ErrRevoked", err)
				}
			}, oneNode, withAround(around))
		})
	}
}

func TestAround_OnceThatItsContextEndsIsNotDone(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		var runs atomic.Int32
		deploy(c, func(_ int, app *miwnode.App) {
			app.Once("w", func(ctx context.Context, _ *miwnode.Lease) error {
				runs.Add(1)
				<-ctx.Done()
				return nil
			})
		})
		c.Until(time.Minute, "a second attempt", func() bool { return runs.Load() > 1 })
	}, oneNode, withAround(func(ctx context.Context, _ miwnode.RunInfo, run func(context.Context) error) error {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		return run(ctx)
	}))
}

func TestAround_CannotLetARunEscape(t *testing.T) {
	t.Parallel()
	var calls, running atomic.Int32
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		deploy(c, func(_ int, app *miwnode.App) {
			app.Singleton("w", func(context.Context, *miwnode.Lease) error {
				if calls.Add(1); running.Add(1) > 1 {
					t.Error("two runs overlap")
				}
				time.Sleep(4 * time.Second)
				running.Add(-1)
				return nil
			})
		})
		c.Until(time.Minute, "three runs", func() bool { return calls.Load() >= 3 && running.Load() == 0 })
	}, oneNode, withAround(func(ctx context.Context, _ miwnode.RunInfo, run func(context.Context) error) error {
		go run(ctx)
		time.Sleep(time.Millisecond)
		time.AfterFunc(5*time.Second, func() {
			if run(ctx) == nil {
				t.Error("run succeeds after the run has ended")
			}
		})
		return nil
	}))
}

func TestStart_SetsTheTimeOfDay(t *testing.T) {
	t.Parallel()
	due := time.Date(2031, 3, 14, 3, 0, 0, 0, time.UTC)
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		runs := make(chan time.Time, 1)
		deploy(c, func(_ int, app *miwnode.App) {
			app.Schedule("nightly", "0 3 * * *", func(_ context.Context, r miwnode.ScheduleRun) error {
				runs <- r.Due
				return nil
			})
		})
		if got := <-runs; !got.Equal(due) || c.Elapsed() > 31*time.Second {
			t.Errorf("the run was due at %v, after %v", got, c.Elapsed())
		}
	}, func(c *miwtest.Config) { c.Start = due.Add(-30 * time.Second) })
}
