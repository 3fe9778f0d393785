package loadtest

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/internal/testing/sweep"
	"github.com/miwnode/miwnode/miwtest"
)

// supervisors holds the downtime of a node after its nth death.
var supervisors = map[string]func(n int) time.Duration{
	"quick": func(int) time.Duration { return 2 * time.Second },
	"slow":  func(int) time.Duration { return 40 * time.Second },
	// Kubernetes restarts a container at once, and then waits for 10 s to 5 minutes.
	"backoff": func(n int) time.Duration {
		if n == 1 {
			return 4 * time.Second
		}
		return 4*time.Second + min(10*time.Second<<(n-2), 5*time.Minute)
	},
}

// Until two nodes are down at once, a culprit looks like ordinary crashes, whose work must fail over
// at once. So three voters can lose their quorum once, and five never.
func TestHold_SearchKeepsTheQuorum(t *testing.T) {
	t.Parallel()
	var cases sweep.Cases
	defer cases.Finish()
	for _, nodes := range []int{3, 4, 5} {
		for _, fuse := range []time.Duration{0, time.Second, 7 * time.Second, 25 * time.Second} {
			for supervisor, downtime := range supervisors {
				for _, guarded := range []bool{true, false} {
					cases.Add([]any{nodes, fuse, supervisor, guarded}, func() {
						t.Run(fmt.Sprintf("%d/%v/%s/guarded=%t", nodes, fuse, supervisor, guarded), func(t *testing.T) {
							t.Parallel()
							eachSeed(t, nodes, func(t *testing.T, c *miwtest.Cluster, rng *rand.Rand) {
								in := &incident{Cluster: c, culprit: fmt.Sprint("g/", rng.IntN(200)), fuse: fuse, guarded: guarded, downtime: downtime}
								in.wantQuorumKept(t)
							}, withHolds)
						})
					})
				}
			}
		}
	}
}

// wantQuorumKept runs a search among 200 workloads, and the first retry.
func (in *incident) wantQuorumKept(t *testing.T) {
	in.deploy(t, 200, 0)
	began := in.Elapsed()
	in.awaitHolds(t, 1)
	first, took := in.deaths.Load(), in.Elapsed()-began
	in.awaitHolds(t, 2)
	in.mu.Lock()
	defer in.mu.Unlock()
	t.Logf("held after %d deaths and %v; of the deaths of %v, these cost the quorum: %v", first, took, in.killed, in.losses)
	allowed := 1
	if in.Len() >= 5 {
		allowed = 0
	}
	if first > 10 || len(in.losses) > allowed {
		t.Errorf("want a hold within 10 deaths, and at most %d losses", allowed)
	}
}

// unowned returns the workloads that have no lease.
func (in *incident) unowned() (keys []string) {
	g, _ := in.view().Group("g")
	for w := range g.Workloads("") {
		if w.Lease == nil {
			keys = append(keys, w.LeaseKey)
		}
	}
	return keys
}

func TestHold_OrdinaryCrashesFailOverAtOnce(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		nodes   int
		victims []int
		apart   time.Duration
	}{
		"a faulty node":       {3, []int{1, 1, 1, 1, 1}, 25 * time.Second},
		"three nodes in turn": {3, []int{0, 1, 2, 0, 1, 2}, 18 * time.Second},
		"five nodes in turn":  {5, []int{0, 1, 2, 3, 4}, 18 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			eachSeed(t, c.nodes, func(t *testing.T, cluster *miwtest.Cluster, _ *rand.Rand) {
				in := &incident{Cluster: cluster, guarded: true, downtime: func(int) time.Duration { return 15 * time.Second }}
				in.deploy(t, 60, 0)
				for n, i := range c.victims {
					in.kill(i)
					time.Sleep(time.Second)
					if keys := in.unowned(); len(keys) > 0 {
						t.Errorf("a second after death %d, %v have no owner", n, keys)
					}
					time.Sleep(c.apart)
				}
			}, withHolds)
		})
	}
}

func TestHold_InnocentSuspectsWaitVisibly(t *testing.T) {
	t.Parallel()
	eachSeed(t, 3, func(t *testing.T, c *miwtest.Cluster, _ *rand.Rand) {
		in := &incident{Cluster: c, guarded: true}
		in.deploy(t, 60, 0)
		first := c.Keys(0)
		in.kill(0)
		time.Sleep(time.Second)
		in.armed.Store(false)
		second := c.Keys(1)
		c.Crash(1) // for good, and before node 0 is back
		time.Sleep(30 * time.Second)

		waiting := in.unowned()
		if len(waiting) == 0 || slices.ContainsFunc(waiting, func(key string) bool { return !slices.Contains(first, key) || !slices.Contains(second, key) }) {
			t.Fatalf("%v wait, after the deaths of the owners of %v and of %v", waiting, first, second)
		}
		const reason = "it ran on each of the last 2 nodes that died, so it waits for up to 1m0s while a voter is down"
		items := c.Node(2).Attention().Items
		if len(items) != len(waiting) || items[0].Kind != "unowned" || !strings.Contains(items[0].Detail, reason) {
			t.Errorf("%v wait, and the status lists %+v", waiting, items)
		}
		if e, err := coord.Why(in.view(), "g", strings.TrimPrefix(waiting[0], "g/"), nil); err != nil || !strings.Contains(e.Because[0], reason) {
			t.Errorf("why says %+v, %v", e, err)
		}
		c.Until(45*time.Second, "the wait ends", func() bool { return len(in.unowned()) == 0 })
	}, withHolds)
}
