package balancetest

import (
	"context"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/miwtest"
)

// runOnNodes is like simulate, on real nodes in a bubble, for the given time.
func runOnNodes(t *testing.T, s *service, byLoad bool, length time.Duration, each func(at time.Duration, grants []grant)) *run {
	r := s.start()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		var mu sync.Mutex
		grants, leases := make([]grant, len(s.demand)), make([]*miwnode.Lease, len(s.demand))
		c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
			app := n.App()
			app.Group("g", keys[:len(s.demand)], func(ctx context.Context, key string, l *miwnode.Lease) error {
				w, _ := strconv.Atoi(key)
				set := func(g grant, l *miwnode.Lease) {
					mu.Lock()
					defer mu.Unlock()
					grants[w], leases[w] = g, l
				}
				set(grant{n.Index(), l.Token()}, l)
				defer set(grant{}, nil)
				l.Sleep(ctx, 2*history)
				return nil
			})
			return app.Run(ctx)
		})
		time.Sleep(tick / 2) // between the samples
		for at := tick; at <= length; at += tick {
			next := time.After(tick)
			mu.Lock()
			r.advance(at, grants, func(w int, amount float64) {
				if byLoad {
					leases[w].AddLoad(amount)
				}
			})
			each(at, grants)
			mu.Unlock()
			if replica, stops := s.restarts[at]; stops {
				c.Restart(replica)
			}
			<-next
		}
	}, func(c *miwtest.Config) { c.Nodes, c.Seed = s.replicas, s.seed })
	return r
}

func TestLoadIsNoWorseThanCountOnNodes(t *testing.T) {
	if testing.Short() {
		t.Skip("simulates twelve hours for each seed")
	}
	eachSeed(t, 1, func(t *testing.T, seed uint64) {
		s, ignore := newService(seed, 6), func(time.Duration, []grant) {}
		compare(t, runOnNodes(t, s, true, history, ignore), runOnNodes(t, s, false, history, ignore))
	})
}

func counts(grants []grant) []int {
	counts := make([]int, 3)
	for _, g := range grants {
		counts[g.replica]++
	}
	return counts
}

func TestSlowReplicaGetsNothingMore(t *testing.T) {
	testenv.SkipSlow(t)
	for name, from := range map[string]time.Duration{"from the start": 0, "later": 5 * time.Minute} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := &service{seed: 1, replicas: 3, demand: slices.Repeat([]float64{0.1}, 30), capacity: 1.1, noise: 0.1}
			s.slow = []slowdown{{replica: 2, from: from, to: history, speed: 0.4}}
			runOnNodes(t, s, true, 12*time.Minute, func(at time.Duration, grants []grant) {
				if got := counts(grants); got[2] > 10 {
					t.Errorf("after %v, the replicas have %v", at, got)
				}
			})
		})
	}
}

// The slow replica has too few workloads to tell, so it is tried. That holds under a new planner too.
func TestMoveThatLowersTheTotalIsUndone(t *testing.T) {
	testenv.SkipSlow(t)
	for restarted := -1; restarted < 2; restarted++ {
		t.Run(strconv.Itoa(restarted), func(t *testing.T) {
			t.Parallel()
			s := &service{seed: 1, replicas: 3, demand: slices.Repeat([]float64{0.2}, 15), capacity: 1.6}
			s.slow = []slowdown{{replica: 2, to: history, speed: 0.2}}
			if restarted >= 0 {
				s.restarts = map[time.Duration]int{3 * time.Minute: restarted}
			}
			tried := false
			runOnNodes(t, s, true, 20*time.Minute, func(at time.Duration, grants []grant) {
				got := counts(grants)
				if tried = tried || got[2] > 5; at > 12*time.Minute && got[2] > 5 {
					t.Errorf("after %v, the replicas have %v", at, got)
				}
			})
			if !tried {
				t.Error("the slow replica was never given a workload")
			}
		})
	}
}
