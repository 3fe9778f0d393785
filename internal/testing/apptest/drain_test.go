package apptest

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/miwtest"
)

func expectErr(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("got %v, want %v", got, want)
	}
}

func timeLimit(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

func finishSlowly(ctx context.Context, l *miwnode.Lease) error {
	defer time.Sleep(500 * time.Millisecond)
	return hold(ctx, l)
}

func TestDrain_WaitsForAllWork(t *testing.T) {
	t.Parallel()
	for _, nodes := range []int{1, 3} {
		miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
			var apps []*miwnode.App
			for i := range nodes {
				app := c.Node(i).App()
				app.Singleton("mailer", finishSlowly)
				app.Group("shards", []string{"a", "b", "c"}, holdKey)
				app.Schedule("report", "@every 1s", holdRun) // asked to finish after half the drain timeout
				app.Worker("indexer", holdWorker)
				c.Node(i).Go(app.Run)
				apps = append(apps, app)
			}
			time.Sleep(10 * time.Second)
			i := c.WaitOwner("mailer")
			expectErr(t, apps[i].Drain(timeLimit(t, 200*time.Millisecond)), context.DeadlineExceeded)
			expectErr(t, apps[i].Drain(timeLimit(t, 20*time.Second)), nil)
			if keys := c.Keys(i); len(keys) > 0 {
				t.Errorf("the drained replica runs %v", keys)
			}
			for _, app := range apps {
				expectErr(t, app.Drain(timeLimit(t, 20*time.Second)), nil)
			}
			expectErr(t, apps[i].Undrain(t.Context()), nil)
			c.WaitOwner("mailer", i)
			c.WaitOwner("shards/a", i)

			time.AfterFunc(200*time.Millisecond, func() { _ = apps[i].Undrain(t.Context()) })
			expectErr(t, apps[i].Drain(t.Context()), miwnode.ErrWrongState)
		}, func(c *miwtest.Config) { c.Nodes = nodes })
	}
}

func TestDrain_FromWork(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		for i := range 3 {
			app, result := c.Node(i).App(), make(chan error, 1)
			work := func(ctx context.Context) error { result <- app.Drain(ctx); return nil }
			switch i {
			case 0:
				app.Singleton("a", func(ctx context.Context, _ *miwnode.Lease) error { return work(ctx) })
			case 1:
				app.Worker("b", func(ctx context.Context, _ miwnode.WorkerRun) error { return work(ctx) })
			case 2:
				app.Schedule("c", "@every 1s", func(ctx context.Context, _ miwnode.ScheduleRun) error { return work(ctx) })
			}
			c.Node(i).Go(app.Run)
			if expectErr(t, <-result, nil); !app.Node().Draining() {
				t.Errorf("replica %d is not draining", i)
			}
			c.WaitIdle(i)
		}
	})
}

func TestUndrain_RefusedDuringShutdown(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		app, result := c.Node(0).App(), make(chan error, 1)
		app.Singleton("mailer", func(ctx context.Context, l *miwnode.Lease) error {
			<-l.Draining()
			result <- app.Undrain(ctx)
			return nil
		})
		c.Node(0).Go(app.Run)
		c.WaitOwner("mailer")
		c.Stop(0)
		expectErr(t, <-result, miwnode.ErrClosing)
	})
}
