package consumer_test

import (
	"context"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/examples/consumer"
	"github.com/miwnode/miwnode/miwtest"
)

func TestRun(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		q := newQueue()
		c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
			return consumer.Run(ctx, n, partitions, q, func(_ context.Context, l *miwnode.Lease, partition, message string) error {
				defer c.Observe(partition).Begin(l)()
				return q.note(message)
			})
		})
		c.Crash(c.WaitOwner("queue/p0"))
		time.Sleep(time.Minute)
		q.check(t, 50)
	})
}
