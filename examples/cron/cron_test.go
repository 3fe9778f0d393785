package cron_test

import (
	"context"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/examples/cron"
	"github.com/miwnode/miwnode/miwtest"
)

func TestReport(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		obs := c.Observe("report")
		c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
			return cron.Run(ctx, n, "report", time.Minute, func(ctx context.Context, l *miwnode.Lease, due time.Time) error {
				defer obs.Begin(l)()
				return nil // send it
			})
		})
		obs.WaitCount(1)
		c.Crash(c.WaitOwner("cron:report"))
		obs.WaitCount(2) // somebody else sends the next one
		c.Restart(c.WaitOwner("cron:report"))
		obs.WaitCount(3)
	})
}
