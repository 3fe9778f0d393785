package ownertest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/miwtest"
)

// runApp is the program of each node.
func (s *sim) runApp(ctx context.Context, n *miwtest.Node) error {
	n.Serve(api.Handler(n.Node, api.WithToken(apiToken)))
	app, name := n.App(), fmt.Sprint("node", n.Index())
	app.Group("large", miwnode.Shards(s.cfg.Keys), func(ctx context.Context, _ string, l *miwnode.Lease) error {
		return s.work(ctx, "large group", name, l, s.cfg.Periodic)
	}, s.configureGroup)
	changing := app.Group("changing", miwnode.Shards(1), func(ctx context.Context, _ string, l *miwnode.Lease) error {
		return s.work(ctx, "changing group", name, l, rand.N(2) == 0)
	}, s.configureGroup)
	n.Go(func(ctx context.Context) error { return s.changeKeys(ctx, changing) })
	for i := range 3 {
		app.Singleton(fmt.Sprint("singleton", i), func(ctx context.Context, l *miwnode.Lease) error {
			return s.work(ctx, "singleton", name, l, i > 0)
		})
	}
	for i := range 2 {
		app.Schedule(fmt.Sprint("schedule", i), "@every 3s", func(ctx context.Context, r miwnode.ScheduleRun) error {
			return s.work(ctx, "schedule", name, r.Lease, true)
		})
		go s.takeLocks(ctx, app, name, 1+i)
	}
	return app.Run(ctx)
}

func (s *sim) configureGroup(c *miwnode.GroupConfig) {
	if s.cfg.Prepare {
		c.Prepare = func(ctx context.Context, _ miwnode.Workload) error {
			pause(ctx, time.Second)
			return nil
		}
	}
}

// changeKeys adds and removes keys in bursts, so that a change overtakes the grants of the one before.
func (s *sim) changeKeys(ctx context.Context, g *miwnode.Group) error {
	for pause(ctx, 8*time.Second) {
		for _, n := range []int{12, 1, 12, 1} {
			if err := g.SetKeys(miwnode.Shards(n)); err != nil {
				return err
			}
			pause(ctx, 20*time.Millisecond<<rand.N(7))
		}
	}
	return nil
}

// takeLocks competes for a key. Some waits time out, and some continue into the node's shutdown.
func (s *sim) takeLocks(ctx context.Context, app *miwnode.App, name string, limit int) {
	for pause(ctx, 4*time.Second) {
		l, err := app.Acquire(context.Background(), fmt.Sprint("lock", limit), miwnode.Limit(limit), miwnode.WaitAtMost(rand.N(2*time.Second)))
		if err == nil {
			_ = s.work(l.Context(), "lock", name, l, true)
			_ = l.Release(ctx) // on failure the node releases it
		}
	}
}
