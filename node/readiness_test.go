package node_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/internal/testing/testenv"
)

// Every test in this file runs in a bubble. A deploy kills a voter and starts its replacement, whose
// readiness must mean that the next voter may be killed.

func TestReadiness_ReplacementRestartsDuringTheSwap(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	for _, size := range []int{3, 5} {
		bubble(t, fmt.Sprint(size), nodetest.Config{Nodes: size}, func(t *testing.T, c *nodetest.Cluster) {
			c.WaitVoters(size)
			dead := c.WaitLeader()
			c.Crash(dead)
			leader, added := c.WaitLeader(), c.Add()
			for end := time.Now().Add(time.Minute); c.Node(added).Status().Quorum.Voters <= size; time.Sleep(10 * time.Microsecond) {
				if time.Now().After(end) {
					t.Fatal("the replacement was not promoted beside the dead voter")
				}
			}
			c.Isolate(leader) // the next leader does not know yet that a voter is dead
			c.Crash(added)
			time.Sleep(5 * time.Second)
			c.Start(added)
			c.Rejoin(leader)
			c.WaitReady(added)
			if n := c.Node(added); isVoter(n, c.Node(dead).ID()) || !isVoter(n, n.ID()) {
				t.Errorf("the replacement of node %d is ready with the members %s", dead, membersOf(c, added))
			}
		})
	}
}

func TestReadiness_ReplacementStopsBeforeItsPromotion(t *testing.T) {
	t.Parallel()
	bubble(t, "3", nodetest.Config{Nodes: 3}, func(t *testing.T, c *nodetest.Cluster) {
		c.WaitReady()
		c.Crash((c.WaitLeader() + 1) % 3)
		added := c.Add()
		n := c.Node(added)
		run, err := beginRun(t.Context(), n, "work", 1) // prolongs the stop
		if err != nil {
			t.Fatal(err)
		}
		if _, err := n.Session(c.Context(time.Minute)); err != nil {
			t.Fatal(err)
		}
		go func() { _ = c.Stop(added) }()
		time.Sleep(10 * time.Second)
		if n.ReadyErr() == nil || syncutil.IsClosed(n.Ready()) {
			t.Errorf("a replacement that is stopping as a %v has become ready", n.Status().Role)
		}
		run.Returned()
		<-c.Done(added)
	})
}
