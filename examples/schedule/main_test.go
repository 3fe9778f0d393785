package main

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/miwtest"
)

func TestReport(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		obs := c.Observe("report")
		c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
			app := n.App() // in place of miwnode.New
			declare(app, func(ctx context.Context, r miwnode.ScheduleRun) error {
				defer obs.Begin(r.Lease)()
				return nil // send it
			})
			return app.Run(ctx)
		})
		obs.WaitCount(1)
		c.Crash(c.WaitOwner("schedules/report"))
		obs.WaitCount(2) // somebody else sends the next one
		c.Restart(c.WaitOwner("schedules/report"))
		obs.WaitCount(3)
	})
}

func TestReport_DueDuringFailover(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) { // the clock starts on a full minute
		var mu sync.Mutex
		sent := map[int]int{} // by minute
		c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
			app := n.App()
			declare(app, func(_ context.Context, r miwnode.ScheduleRun) error {
				mu.Lock()
				defer mu.Unlock()
				sent[r.Due.Minute()]++
				return nil
			})
			return app.Run(ctx)
		})
		time.Sleep(59*time.Second - c.Elapsed())
		c.Crash(c.WaitOwner("schedules/report"))
		time.Sleep(90 * time.Second)
		mu.Lock()
		defer mu.Unlock()
		if len(sent) != 2 || sent[1] != 1 || sent[2] != 1 {
			t.Errorf("want the reports of minutes 1 and 2 once each, got %v", sent)
		}
	})
}
