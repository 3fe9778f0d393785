package loadtest

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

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

// A culprit without a traceback looks like ordinary crashes, whose work must fail over at once. So the search
// can cost the quorum, and other work is down meanwhile. Once the culprit is held, its retries cost none.
func TestHold_ContainsTheDamage(t *testing.T) {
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
								in.wantDamageContained(t)
							}, withHolds)
						})
					})
				}
			}
		}
	}
}

// wantDamageContained runs a search among 200 workloads, and the retries of the first half hour.
func (in *incident) wantDamageContained(t *testing.T) {
	in.deploy(t, 200, 0)
	began := in.Elapsed()
	in.awaitHolds(t, 1)
	first, took := int(in.deaths.Load()), in.Elapsed()-began
	if testing.Short() {
		in.awaitHolds(t, 2)
	} else {
		time.Sleep(30*time.Minute - took)
	}
	down := in.meanDowntime(200, began)
	in.mu.Lock()
	defer in.mu.Unlock()
	t.Logf("held after %d deaths and %v; other work was down for %v; of the deaths of %v, these cost the quorum: %v", first, took, down, in.killed, in.losses)
	afterHold := func(death int) bool { return death >= first }
	alone := len(slices.DeleteFunc(slices.Clone(in.alone), afterHold))
	if first-alone > 12 || slices.ContainsFunc(in.losses, afterHold) {
		t.Errorf("want a hold within 12 deaths, apart from the %d of an only member, and no lost quorum after it", alone)
	}
}

// meanDowntime returns for how long the mean workload, other than the culprit, has not run since the given time.
func (in *incident) meanDowntime(workloads int, since time.Duration) (down time.Duration) {
	now := in.Elapsed()
	for w := range workloads {
		if key := fmt.Sprint("g/", w); key != in.culprit {
			down += now - since
			for _, run := range in.Runs(key) {
				if run.End == 0 {
					run.End = now
				}
				down -= max(0, run.End-max(run.Start, since))
			}
		}
	}
	return (down / time.Duration(workloads-1)).Round(time.Second)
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

func TestHold_InnocentSuspectsDoNotWait(t *testing.T) {
	t.Parallel()
	eachSeed(t, 3, func(t *testing.T, c *miwtest.Cluster, _ *rand.Rand) {
		in := &incident{Cluster: c, guarded: true}
		in.deploy(t, 60, 0)
		in.kill(0)
		time.Sleep(time.Second)
		in.armed.Store(false)
		c.Crash(1) // for good, and before node 0 is back
		time.Sleep(20 * time.Second)
		if keys := in.unowned(); len(keys) > 0 {
			t.Errorf("%v have no owner", keys)
		}
	}, withHolds)
}

func TestHold_TwoPanicsConfirm(t *testing.T) {
	t.Parallel()
	for _, fuse := range []time.Duration{0, 20 * time.Second} {
		t.Run(fmt.Sprint(fuse), func(t *testing.T) {
			t.Parallel()
			eachSeed(t, 3, func(t *testing.T, c *miwtest.Cluster, rng *rand.Rand) {
				in := &incident{Cluster: c, culprit: fmt.Sprint("g/", rng.IntN(200)), fuse: fuse, panics: true, downtime: supervisors["backoff"]}
				in.deploy(t, 200, 0)
				in.awaitHolds(t, 1)
				if n := in.deaths.Load(); n > 3 || fuse > 0 && n != 2 {
					t.Errorf("it was held after %d deaths", n)
				}
				time.Sleep(45 * time.Second)
				in.wantNamedAlone(t)
			}, withHolds)
		})
	}
}

// A suspect that loses its lease goes to the member whose turn it is, however much that one has.
func TestHold_ReassignedSuspectKeepsTheGroupEven(t *testing.T) {
	t.Parallel()
	eachSeed(t, 3, func(t *testing.T, c *miwtest.Cluster, _ *rand.Rand) {
		in := &incident{Cluster: c, guarded: true}
		in.deploy(t, 24, 0)
		for range 2 {
			in.kill(1)
			time.Sleep(15 * time.Second)
		}
		c.Restart(0) // the suspects that it takes afterwards are not those of its turn
		time.Sleep(15 * time.Second)
		revoked := 0
		for i := range 24 {
			key := fmt.Sprint("g/", i)
			if !in.view().CrashSearch().Suspects(key) {
				continue
			}
			revoked++
			c.Revoke(key)
			time.Sleep(15 * time.Second)
			for node := range c.Len() {
				if own := slices.DeleteFunc(c.Keys(node), func(key string) bool { return !strings.HasPrefix(key, "g/") }); len(own) != 8 {
					t.Fatalf("after %s was reassigned, node %d has %d of 24 workloads", key, node, len(own))
				}
			}
		}
		if revoked == 0 {
			t.Error("there are no suspects")
		}
	}, withHolds)
}
