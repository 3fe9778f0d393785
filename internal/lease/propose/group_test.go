package propose_test

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/fakecluster"
)

// clusterWithDisk returns an idle cluster in which every entry takes the given time.
func clusterWithDisk(t *testing.T, write time.Duration) *fakecluster.Cluster {
	c := fakecluster.New(t, 3)
	time.Sleep(time.Second)
	c.Mu.Lock()
	defer c.Mu.Unlock()
	c.OnApply = func(*fakecluster.Node, []byte) error { time.Sleep(write); return nil }
	return c
}

// proposeTogether commits count commands in one batch.
func proposeTogether(t *testing.T, n *fakecluster.Node, count int) {
	ops := slices.Repeat([]fsm.Op{&fsm.Release{Key: "k", Token: 1, SessionId: "s"}}, count)
	n.Proposer.ProposeAll(t.Context(), ops, func(_ int, _ *fsm.Result, err error) {
		if err != nil {
			t.Error(err)
		}
	})
}

func TestPropose_BusyCallersShareEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := clusterWithDisk(t, time.Millisecond)
		before := c.Nodes[0].Machine.View().Revision()
		var wg sync.WaitGroup
		for i := range 6 {
			wg.Go(func() {
				for range 50 {
					time.Sleep(time.Duration(i+1) * 10 * time.Microsecond)
					proposeTogether(t, c.Nodes[i%3], 16)
				}
			})
		}
		wg.Wait()
		if entries := c.Nodes[0].Machine.View().Revision() - before; entries > 55 {
			t.Errorf("50 rounds took %d entries, want at most 55", entries)
		}
	})
}

func TestPropose_DelayAfterABatch(t *testing.T) {
	const ms = time.Millisecond
	for _, tt := range []struct {
		first, second      int
		write, pause, want time.Duration
	}{
		{first: 1, second: 1, write: 2 * ms},
		{first: 15, second: 1, write: 2 * ms},
		{first: 16, second: 14, write: 2 * ms},
		{first: 16, second: 13, write: 2 * ms, want: ms},
		{first: 16, second: 1, write: 2 * ms, pause: ms},
		{first: 1000, second: 1, write: 100 * ms, want: 2 * ms},
	} {
		for i, role := range []string{"leader", "follower"} {
			t.Run(fmt.Sprintf("%s/%d then %d", role, tt.first, tt.second), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					n := clusterWithDisk(t, tt.write).Nodes[i]
					proposeTogether(t, n, tt.first)
					time.Sleep(tt.pause)
					began := time.Now()
					proposeTogether(t, n, tt.second)
					if got := time.Since(began) - tt.write; got != tt.want {
						t.Errorf("the second batch waited for %v, want %v", got, tt.want)
					}
				})
			})
		}
	}
}
