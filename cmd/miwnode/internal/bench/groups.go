package bench

import (
	"context"
	"fmt"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/load"
)

// prepareFunc prepares the next owner of a workload, before the old owner is asked to stop.
type prepareFunc = func(context.Context, coord.Workload) error

func prepareSlowly(ctx context.Context, _ coord.Workload) error {
	return syncutil.Sleep(ctx, 2*time.Second)
}

// startGroup joins every node of c to a group with the given number of workloads, and returns
// the tracker of their runs.
func (c *cluster) startGroup(workloads int, prepare prepareFunc) (*runTracker, error) {
	all := make([]coord.Workload, workloads)
	for i := range all {
		all[i].Key = fmt.Sprintf("w%05d", i)
	}
	tracker := newRunTracker()
	for _, n := range c.nodes {
		work := func(ctx context.Context, w coord.Workload, l *coord.Lease) error {
			return tracker.run(ctx, w.Key, n, l.Draining())
		}
		co, err := coord.NewCoordinator(n, coord.Group{Name: "bench", Workloads: all, Rebalance: coord.RebalanceGraceful}, work,
			func(c *coord.CoordinatorConfig) { c.Prepare = prepare })
		if err != nil {
			return nil, err
		}
		c.work.start(co.Run)
	}
	return tracker, nil
}

// benchGroupDrain drains one of three nodes that share 300 workloads. It measures the gap from
// the end of each moved run to the start of the next.
func benchGroupDrain(prepare prepareFunc) func(context.Context, *cluster) (load.Row, error) {
	return func(ctx context.Context, c *cluster) (row load.Row, err error) {
		const workloads = 300
		tracker, err := c.startGroup(workloads, prepare)
		if err != nil {
			return row, err
		}
		victim := c.follower(0)
		waitForRuns := func(onVictim, onOthers int) error {
			return tracker.wait(ctx, func(by map[string]int) bool {
				return by[victim.ID()] == onVictim && by[c.follower(1).ID()] == onOthers && by[c.nodes[c.leader].ID()] == onOthers
			})
		}
		if err := waitForRuns(workloads/3, workloads/3); err != nil {
			return row, err
		}
		if err := drain(ctx, victim); err != nil {
			return row, err
		}
		if err := waitForRuns(0, workloads/2); err != nil {
			return row, err
		}
		gaps := tracker.gapsSoFar()
		if len(gaps) != workloads/3 {
			return row, fmt.Errorf("%d workloads moved, want %d", len(gaps), workloads/3)
		}
		return load.Row{P50: load.MS(load.Quantile(gaps, 0.5)), P99: load.MS(load.Quantile(gaps, 0.99)), Overlap: tracker.overlaps}, nil
	}
}

// benchGroupStart measures the time from starting three new nodes until a group of the
// maximum size runs, and the number of log entries written by then.
func benchGroupStart(ctx context.Context, c *cluster) (row load.Row, err error) {
	tracker, err := c.startGroup(fsm.MaxWorkloads, nil)
	if err != nil {
		return row, err
	}
	if err := tracker.waitForTotal(ctx, fsm.MaxWorkloads); err != nil {
		return row, err
	}
	took := time.Since(c.started)
	return load.Row{P50: load.MS(took), Entries: float64(c.nodes[c.leader].Status().CommitIndex), Overlap: tracker.overlaps}, nil
}
