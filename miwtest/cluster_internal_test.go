package miwtest

import (
	"context"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord"
)

// The programs of a dead process keep running, and release their leases when they are
// canceled. The cluster must not see that.
func TestCluster_DeadProcessReleasesNothing(t *testing.T) {
	for name, die := range map[string]func(*Cluster, *Node){
		"crash": func(c *Cluster, n *Node) { c.Crash(n.Index()) },
		"exit":  func(_ *Cluster, n *Node) { n.Exit(75) },
	} {
		t.Run(name, func(t *testing.T) {
			Run(t, func(t *testing.T, c *Cluster) {
				n, other := c.Node(0), c.Node(1)
				n.Go(coord.NewRunner(n, "k", func(ctx context.Context, l *coord.Lease) error {
					select {
					case <-l.Draining():
					case <-ctx.Done():
					}
					return nil
				}).Run)
				c.WaitOwner("k", 0)
				// Give the canceled program time to release its lease. The test runs in a bubble.
				cancel := n.cancel
				n.cancel = func(cause error) {
					cancel(cause)
					time.Sleep(time.Second)
				}
				die(c, n)
				if _, held := other.View().Lease("k"); !held {
					t.Error("the lease was released after the process died")
				}
			})
		})
	}
}
