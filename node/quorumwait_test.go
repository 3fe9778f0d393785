package node_test

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/internal/testing/soak"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/node"
)

// startPods starts persistent nodes with the IDs of a StatefulSet. Each holds a lease.
func startPods(t *testing.T, cfg nodetest.Config, wait time.Duration, minVoters int) *nodetest.Cluster {
	cfg.Expect = min(3, cfg.Nodes)
	cfg.Edit = func(i int, c *node.Config) { statefulSet(i, c); c.QuorumWait, c.MinVoters = wait, minVoters }
	c := nodetest.New(t, cfg)
	c.Net.SetDefault(300*time.Microsecond, 200*time.Microsecond, 0)
	c.WaitReady()
	for i := range cfg.Nodes {
		acquire(t, c, i, fmt.Sprint("key", i))
	}
	time.Sleep(10 * time.Second)
	return c
}

// timeStop stops node i, and returns how long that takes.
func timeStop(t *testing.T, c *nodetest.Cluster, i int) time.Duration {
	began := time.Now()
	if err := c.Stop(i); err != nil {
		t.Errorf("node %d: %v", i, err)
	}
	return time.Since(began)
}

// Pods stop at almost any distance from each other, and each takes 15 s to start.
func TestQuorumWait_OverlappingRestartsCostNoSession(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	seeds := uint64(1)
	if soak.Enabled() {
		seeds = 20
	}
	for _, size := range []struct{ nodes, minVoters, stopping int }{{3, 0, 2}, {4, 0, 2}, {4, 0, 3}, {5, 0, 3}, {5, 0, 4}, {5, 5, 4}, {7, 0, 4}} {
		for _, apart := range []time.Duration{time.Millisecond, 20 * time.Millisecond, time.Second, 8 * time.Second, 15 * time.Second} {
			for seed := range seeds {
				if testing.Short() && size.nodes > 3 {
					continue
				}
				t.Run(fmt.Sprintf("%+v/apart=%v/seed=%d", size, apart, seed), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						rng := rand.New(rand.NewPCG(seed, uint64(apart)))
						book, log := warningLog()
						c := startPods(t, nodetest.Config{Nodes: size.nodes, Seed: seed, Log: log}, time.Minute, size.minVoters)
						order := rng.Perm(size.nodes)
						survivor := order[size.stopping]
						var pods sync.WaitGroup
						for _, i := range order[:size.stopping] {
							pods.Go(func() {
								if took := timeStop(t, c, i); took >= time.Minute {
									t.Errorf("node %d has waited in vain", i)
								}
								time.Sleep(15 * time.Second)
								c.Move(i)
								c.Start(i)
							})
							time.Sleep(apart + time.Duration(rng.Int64N(int64(apart/50))))
						}
						pods.Wait()
						c.WaitReady()
						if got := holderOf(c, survivor, fmt.Sprint("key", survivor)); got != survivor {
							t.Errorf("node %d has lost its lease", survivor)
						}
						// A leader that is left alone expects a shutdown, and gives votes to stopped learners.
						alone := size.nodes > 3 && size.stopping == size.nodes-1
						if warnings := book.with(""); len(warnings) > 0 && !alone {
							t.Errorf("warnings: %q", warnings)
						}
					})
				})
			}
		}
	}
}

func TestQuorumWait_Ends(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	const after = 20 * time.Second
	for name, tt := range map[string]struct {
		event func(c *nodetest.Cluster)
		want  time.Duration
	}{
		"at its limit":           {func(*nodetest.Cluster) {}, time.Minute},
		"when the voter is back": {func(c *nodetest.Cluster) { c.Start(0) }, after},
		"when the third stops":   {func(c *nodetest.Cluster) { _ = c.Stop(2) }, after},
		"when the third crashes": {func(c *nodetest.Cluster) { c.Crash(2) }, after},
		"when a new node votes":  {func(c *nodetest.Cluster) { c.Add() }, after},
		"not in a short pause":   {func(c *nodetest.Cluster) { c.Pause(2); time.Sleep(time.Second); c.Resume(2) }, time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := startPods(t, nodetest.Config{Nodes: 3}, time.Minute, 0)
				c.Crash(0)
				time.Sleep(3 * time.Second)
				var event sync.WaitGroup
				defer event.Wait()
				event.Go(func() {
					time.Sleep(after)
					if _, err := c.Node(2).Submit(c.Context(time.Second), &fsm.RaiseTokens{TokenFloor: 1}); err != nil {
						t.Errorf("a write during the wait: %v", err)
					}
					tt.event(c)
				})
				if took := timeStop(t, c, 1); took < tt.want || took > tt.want+8*time.Second {
					t.Errorf("the stop took %v, want about %v", took, tt.want)
				}
			})
		})
	}
}

// The setting slows no stop that cannot keep a quorum by waiting.
func TestQuorumWait_OrdinaryStops(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	for name, tt := range map[string]struct {
		nodes int
		apart time.Duration
		stops []int
	}{
		"one of one":             {1, 0, []int{0}},
		"one of two":             {2, 0, []int{1}},
		"two of two":             {2, 0, []int{1, 0}},
		"first of three":         {3, 0, []int{0}},
		"last of three":          {3, 0, []int{2}},
		"three of three":         {3, 0, []int{2, 1, 0}},
		"three of three in turn": {3, 300 * time.Millisecond, []int{0, 1, 2}},
		"two of five":            {5, 0, []int{4, 3}},
		"five of five":           {5, 100 * time.Millisecond, []int{4, 3, 2, 1, 0}},
		"four of seven":          {7, 0, []int{6, 5, 4, 3}},
	} {
		t.Run(name, func(t *testing.T) {
			took := map[time.Duration]time.Duration{}
			for _, wait := range []time.Duration{0, time.Minute} {
				synctest.Test(t, func(t *testing.T) {
					c := startPods(t, nodetest.Config{Nodes: tt.nodes}, wait, 0)
					began := time.Now()
					var pods sync.WaitGroup
					for _, i := range tt.stops {
						pods.Go(func() { timeStop(t, c, i) })
						time.Sleep(tt.apart)
					}
					pods.Wait()
					took[wait] = time.Since(began)
				})
			}
			// Which node leads is a matter of chance, and can cost the last ones a raft timeout.
			if t.Log(took); took[time.Minute] > took[0]+time.Second {
				t.Error("the stop is slower with the setting")
			}
		})
	}
}

func TestQuorumWait_IsOffByDefault(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startPods(t, nodetest.Config{Nodes: 3}, 0, 0)
		must(t, c.Stop(0))
		if took := timeStop(t, c, 1); took > 5*time.Second {
			t.Errorf("the stop took %v", took)
		}
	})
}
