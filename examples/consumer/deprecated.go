package consumer

import (
	"context"

	"github.com/miwnode/miwnode/coord"
)

// Run reads the partitions assigned to this instance. It blocks until ctx is done or the node
// leaves.
//
// Deprecated: Use [Declare].
func Run(ctx context.Context, c coord.Cluster, partitions []string, q Queue, handle Handler) error {
	g := coord.Group{Name: "queue", Rebalance: coord.RebalanceGraceful}
	for _, p := range partitions {
		g.Workloads = append(g.Workloads, coord.Workload{Key: p})
	}
	share, err := coord.NewCoordinator(c, g, func(ctx context.Context, w coord.Workload, l *coord.Lease) error {
		return read(ctx, w.Key, l, q, handle)
	})
	if err != nil {
		return err
	}
	return share.Run(ctx)
}
