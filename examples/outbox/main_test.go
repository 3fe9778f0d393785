package main

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/miwnode/miwnode/miwtest"
)

const batchSize = 10

// broker records how far each partition has been published, and how many batches came twice.
type broker struct {
	t        *testing.T
	mu       sync.Mutex
	end      map[string]int
	repeated map[string]int
}

// publish publishes from a table in which each partition grows by one batch a second.
func (b *broker) publish(ctx context.Context, c *miwtest.Cluster, partition string, offset int) (int, error) {
	if offset >= int(c.Elapsed().Seconds())*batchSize {
		return 0, nil
	}
	b.mu.Lock()
	switch end := b.end[partition]; offset {
	case end:
		b.end[partition] += batchSize
	case end - batchSize:
		b.repeated[partition]++
	default:
		b.t.Errorf("partition %s continues at row %d after row %d", partition, offset, end)
	}
	b.mu.Unlock()
	select { // the broker's response is slow, so that faults fall between it and the checkpoint
	case <-time.After(900 * time.Millisecond):
		return batchSize, nil
	case <-ctx.Done():
		return 0, ctx.Err()
	}
}

// awaitProgress waits until every partition has published further batches.
func (b *broker) awaitProgress(c *miwtest.Cluster) {
	for _, partition := range []string{"0", "1", "2", "3"} {
		end, _ := b.state(partition)
		c.Until(time.Minute, "new rows of partition "+partition, func() bool {
			now, _ := b.state(partition)
			return now > end
		})
	}
}

func (b *broker) state(partition string) (end, repeated int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.end[partition], b.repeated[partition]
}

func deploy(t *testing.T, c *miwtest.Cluster) *broker {
	b := &broker{t: t, end: map[string]int{}, repeated: map[string]int{}}
	c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
		app := n.App()
		declare(app, func(ctx context.Context, partition string, offset int) (int, error) {
			return b.publish(ctx, c, partition, offset)
		})
		return app.Run(ctx)
	})
	b.awaitProgress(c)
	return b
}

func TestDeployRepeatsNothing(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		b := deploy(t, c)
		for i := range c.Len() {
			c.Restart(i)
			c.WaitReady()
			b.awaitProgress(c)
		}
		for _, partition := range []string{"0", "1", "2", "3"} {
			if _, repeated := b.state(partition); repeated != 0 {
				t.Errorf("partition %s repeated %d batches, want none", partition, repeated)
			}
		}
	})
}

func TestCrashRepeatsOneBatch(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		b := deploy(t, c)
		crashDuringBatch := func(nodes ...int) {
			end, _ := b.state("0")
			c.Until(time.Minute, "a batch", func() bool { now, _ := b.state("0"); return now > end })
			for _, i := range nodes {
				c.Crash(i)
			}
			c.Calm()
			b.awaitProgress(c)
		}
		crashDuringBatch(c.WaitOwner("outbox/0"))
		crashDuringBatch(0, 1, 2) // the checkpoints are on disk
		if _, repeated := b.state("0"); repeated != 2 {
			t.Errorf("two crashes repeated %d batches, want 2", repeated)
		}
	})
}
