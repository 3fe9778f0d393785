package node_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/internal/testing/sweep"
	"github.com/miwnode/miwnode/node"
)

// Every test in this file runs in a bubble.

// When all nodes stop, those that are idle must keep the cluster up for one that is draining.
func TestStopAll_WaitsForDrains(t *testing.T) {
	t.Parallel()
	var cases sweep.Cases
	defer cases.Finish()
	for _, ephemeral := range []bool{false, true} {
		for _, tt := range []struct {
			nodes, leader int
			late          time.Duration // how long after the others node 0, which has the work, is stopped
			hangs         bool
		}{{3, 0, 0, false}, {3, 1, 0, false}, {3, 1, time.Second, false}, {3, 1, -time.Second, false}, {7, 1, 0, false}, {3, 1, 0, true}} {
			cfg := nodetest.Config{Nodes: tt.nodes, Expect: 3, Edit: func(_ int, cfg *node.Config) { cfg.Ephemeral = ephemeral }}
			cases.Add([]any{ephemeral, tt.nodes, tt.leader, tt.late, tt.hangs}, func() {
				bubble(t, fmt.Sprintf("ephemeral %v, %+v", ephemeral, tt), cfg, func(t *testing.T, c *nodetest.Cluster) {
					c.WaitReady()
					if tt.nodes == 3 { // otherwise it may be a learner
						makeLeader(t, c, tt.leader)
					}
					n, token := c.Node(0), acquire(t, c, 0, "k")
					run, err := beginRun(t.Context(), n, "k", token)
					must(t, err)
					others := []int{1, 2, 3, 4, 5, 6}[:tt.nodes-1]
					othersStopped := func() bool { return !slices.ContainsFunc(others, c.Running) }
					time.AfterFunc(tt.late, func() { stopAll(t, c, 0) })
					time.AfterFunc(-tt.late, func() { stopAll(t, c, others...) })

					time.Sleep(25 * time.Second)
					if l, ok := n.View().Lease("k"); !ok || l.State != fsm.Held || n.Holder().SessionByID(l.SessionID).Remaining() <= 0 {
						t.Errorf("the lease has not lasted through the drain: %+v", l)
					}
					if tt.hangs {
						c.Until(80*time.Second, "the others to give up", othersStopped)
					}
					run.Returned()
					c.Until(6*time.Second, "all nodes to stop", func() bool { return othersStopped() && !c.Running(0) })
				})
			})
		}
	}
}

// A voter that the quorum depends on stays for a moment after the leader has allowed it to exit. If a
// replica joins in that time, the voter has to count again, or the replica could never get a vote.
func TestStop_SuccessorJoinsAfterTheExitIsAllowed(t *testing.T) {
	t.Parallel()
	for _, after := range []time.Duration{700 * time.Millisecond, 1200 * time.Millisecond} {
		bubble(t, after.String(), nodetest.Config{}, func(t *testing.T, c *nodetest.Cluster) {
			c.WaitReady()
			makeLeader(t, c, 0)
			acquire(t, c, 0, "k")
			c.Crash(1)
			time.Sleep(5 * time.Second)

			go func() { _ = c.Stop(2) }()
			time.Sleep(after)
			added := c.Add()
			c.Until(20*time.Second, "the voter to stop", func() bool { return !c.Running(2) })
			wantMembers(t, c, "0 (1) 2 3")
			acquire(t, c, added, "after")
		})
	}
}
