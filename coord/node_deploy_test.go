package coord_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/internal/testing/soak"
	"github.com/miwnode/miwnode/node"
)

// Ensures that no timer lies between two runs of a singleton in a graceful deploy.
// Disks and processors take no time in a bubble, so a long gap is a back-off or a
// timeout. BenchmarkDeployGap measures real time.
func TestNode_DeployGap(t *testing.T) {
	if testing.Short() {
		t.Skip("simulates a large cluster; runs without -short")
	}
	replacements := 6
	if soak.Enabled() {
		replacements = 45
	}
	for _, ephemeral := range []bool{false, true} {
		for _, surge := range []int{0, 1, 3} {
			// After one raft timeout a node that still drains gives up leadership and its vote.
			for _, finish := range []time.Duration{0, node.DefaultRaftTimeout} {
				t.Run(fmt.Sprintf("ephemeral=%v/surge=%d/finish=%v", ephemeral, surge, finish), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						gaps := deployGaps(t, replacements, surge, ephemeral, finish)
						t.Logf("%d handovers: median %v, longest %v", len(gaps), gaps[len(gaps)/2], gaps[len(gaps)-1])
						if worst := gaps[len(gaps)-1]; worst > 50*time.Millisecond {
							t.Errorf("a gap of %v", worst)
						}
					})
				})
			}
		}
	}
}

// deployGaps replaces the oldest of three replicas again and again, without waiting
// for exits, and returns the sorted gaps. A run returns about finish after it is asked to.
func deployGaps(t *testing.T, replacements, surge int, ephemeral bool, finish time.Duration) []time.Duration {
	var live []int
	var c *nodetest.Cluster
	c = nodetest.New(t, nodetest.Config{Nodes: 3, Seed: rand.Uint64(), Idle: true, Edit: func(_ int, cfg *node.Config) {
		cfg.Ephemeral, cfg.BootstrapExpect, cfg.Join = ephemeral, 3, nil
		for _, i := range live {
			cfg.Join = append(cfg.Join, c.Host(i))
		}
	}})
	f := &nodeFleet{t: t, c: c}
	var running sync.WaitGroup
	start := func(added ...int) {
		live = append(live, added...)
		for _, i := range added {
			c.Start(i)
			r := coord.NewRunner(c.Node(i), deployKey, func(ctx context.Context, l *coord.Lease) error {
				defer f.watch.enter(fmt.Sprint(i), l)()
				select {
				case <-l.Draining():
					if finish > 0 {
						time.Sleep(finish + rand.N(10*time.Millisecond))
					}
				case <-ctx.Done():
				}
				return nil
			})
			running.Go(func() {
				if err := r.Run(context.Background()); err != nil {
					t.Error(err)
				}
			})
		}
		c.WaitReady(added...)
	}
	stop := func(n int) {
		for _, i := range live[:n] {
			running.Go(func() { f.stop(i) })
		}
		live = live[n:]
	}
	handedOver := func() {
		c.Until(time.Minute, "a live replica runs it", func() bool {
			runs := f.watch.of(deployKey)
			return len(runs) > 0 && slices.ContainsFunc(live, func(i int) bool { return fmt.Sprint(i) == runs[len(runs)-1].who })
		})
	}
	start(0, 1, 2)
	for step := max(1, surge); replacements > 0; replacements -= step {
		var added []int
		for range step {
			added = append(added, c.AddIdle())
		}
		if surge == 0 {
			stop(step)
			start(added...)
		} else {
			start(added...)
			stop(step)
		}
		if finish > 0 { // or the deploy would outrun the slow run
			handedOver()
		}
	}
	handedOver()
	gaps := f.gaps()
	stop(len(live))
	running.Wait()
	f.watch.check(t)
	return gaps
}
