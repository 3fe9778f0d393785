package node_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/lease"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
)

func TestNode_NoOverlapOfOneRun(t *testing.T) {
	t.Parallel()
	testOverlaps(t, false, false)
}

// A planted bug that starts work twice is detected and recorded.
func TestDefect_DoubleRun(t *testing.T) {
	if delegated(t, "DoubleRun") {
		return
	}
	t.Run("a follower holds", func(t *testing.T) { testOverlaps(t, true, false) })
	t.Run("the leader holds", func(t *testing.T) { testOverlaps(t, true, true) })
}

// testOverlaps runs work on one node. The nodes' clocks differ by hours in offset and by 5% in rate.
func testOverlaps(t *testing.T, bug, leaderHolds bool) {
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{
			Seed: 60, Unchecked: bug,
			Clock: func(i int) (float64, time.Duration) {
				return []float64{1, 0.975, 1.025}[i], time.Duration(i) * 100 * time.Hour
			},
		})
		c.WaitReady()
		leader := c.WaitLeader()
		i := (leader + 1) % 3 // holds the lease; the others also run
		if leaderHolds {
			i = leader
		}
		token := acquire(t, c, i, "k")
		n := c.Node(i)
		run, err := beginRun(c.Context(time.Second), n, "k", token)
		if err != nil {
			t.Fatal(err)
		}
		run.Started()
		time.Sleep(10 * time.Second)
		run.Finished()
		run.Returned()
		want := 3.0 // pairs of three runs
		if !bug {
			want = 0
		}
		if got := c.Overlaps(leader); got != want {
			t.Errorf("%v overlaps, want %v", got, want)
		}
		for j := range 3 {
			recorded := 0.0
			events, _ := c.Node(j).View().Events(fsm.EventID{})
			for e := range events {
				if e.Type == fsm.EventLeaseOverlap && e.Key == "k" {
					recorded++
				}
			}
			if recorded != want {
				t.Errorf("node %d has %v overlaps in its replica, want %v", j, recorded, want)
			}
		}
	})
}

// A node that is paused during its work and resumes later is not reported as an overlap.
func TestNode_PausedWhileItWorks(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{Seed: 61})
		c.WaitReady()
		i := (c.WaitLeader() + 1) % 3
		next := (i + 1) % 3
		begin := func(i int, token uint64) *lease.Run {
			run, err := beginRun(c.Context(time.Second), c.Node(i), "k", token)
			if err != nil {
				t.Fatal(err)
			}
			run.Started()
			return run
		}
		run := begin(i, acquire(t, c, i, "k"))
		time.Sleep(5 * time.Second)
		c.Pause(i)
		time.Sleep(20 * time.Second)
		begin(next, acquire(t, c, next, "k"))
		time.Sleep(5 * time.Second)
		c.Resume(i)
		time.Sleep(10 * time.Millisecond)
		run.Finished()
		run.Returned()
		time.Sleep(20 * time.Second)
		c.Converge()
	})
}
