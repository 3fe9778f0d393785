package loadtest

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode/miwtest"
	"github.com/miwnode/miwnode/node"
)

// held returns an incident on which the second hold, of 4 minutes, has just begun.
func held(t *testing.T, c *miwtest.Cluster, rng *rand.Rand, fuse time.Duration) *incident {
	workloads := 200
	if testing.Short() {
		workloads = 9
	}
	in := &incident{Cluster: c, culprit: fmt.Sprint("g/", rng.IntN(workloads)), fuse: fuse}
	in.deploy(t, workloads, 0)
	in.awaitHolds(t, 2)
	return in
}

// wantNoRetry checks that the culprit is not started during f.
func (in *incident) wantNoRetry(t *testing.T, when string, f func()) {
	t.Helper()
	before := len(in.Runs(in.culprit))
	f()
	if len(in.Runs(in.culprit)) > before {
		t.Fatalf("the culprit was started %s", when)
	}
}

// wantHeldAgain checks that the culprit is tried within limit, and is held after one more death.
func (in *incident) wantHeldAgain(t *testing.T, limit time.Duration) {
	t.Helper()
	runs, deaths := len(in.Runs(in.culprit)), in.deaths.Load()
	in.Until(limit, "the culprit is tried again", func() bool { return len(in.Runs(in.culprit)) > runs })
	in.awaitHolds(t, 3)
	if n := in.deaths.Load() - deaths; n != 1 || !slices.Equal(slices.Compact(in.holds()), []string{in.culprit}) {
		t.Errorf("held %v after %d more deaths, want %s after one", in.holds(), n, in.culprit)
	}
}

func TestHold_WaitsForAVoter(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		after    time.Duration // from the start of the hold
		down, up func(*miwtest.Cluster, int)
	}{
		"it crashes during the hold":   {time.Minute, (*miwtest.Cluster).Crash, (*miwtest.Cluster).Start},
		"it stops before the end":      {4*time.Minute - 10*time.Second, (*miwtest.Cluster).Stop, (*miwtest.Cluster).Start},
		"it is cut off before the end": {4*time.Minute - 3*time.Second, (*miwtest.Cluster).Isolate, (*miwtest.Cluster).Rejoin},
	} {
		for _, fuse := range []time.Duration{0, 5 * time.Second} {
			for _, leader := range []bool{false, true} {
				t.Run(fmt.Sprintf("%s/%v/leader=%t", name, fuse, leader), func(t *testing.T) {
					t.Parallel()
					eachSeed(t, 3, func(t *testing.T, cluster *miwtest.Cluster, rng *rand.Rand) {
						in := held(t, cluster, rng, fuse)
						time.Sleep(c.after)
						victim := in.Leader()
						if !leader {
							victim = (victim + 1 + rng.IntN(2)) % 3
						}
						in.wantNoRetry(t, "while a voter was down", func() {
							c.down(cluster, victim)
							time.Sleep(25 * time.Second)
						})
						items := in.Node(in.Leader()).Attention().Items
						if !slices.ContainsFunc(items, func(i node.AttentionItem) bool { return i.Key == in.culprit && i.Kind == "held" }) {
							t.Errorf("the wait is not listed: %+v", items)
						}
						c.up(cluster, victim)
						in.wantHeldAgain(t, 10*time.Second)
					}, withHolds)
				})
			}
		}
	}
}

// Both followers have a session and respond to the leader, but could not elect another.
func TestHold_WaitsForAFaultyVoter(t *testing.T) {
	t.Parallel()
	eachSeed(t, 3, func(t *testing.T, c *miwtest.Cluster, rng *rand.Rand) {
		in := held(t, c, rng, time.Second)
		i, j := (c.Leader()+1)%3, (c.Leader()+2)%3
		in.wantNoRetry(t, "while the followers could not reach each other", func() {
			c.Cut(i, j)
			time.Sleep(4*time.Minute + 30*time.Second)
		})
		c.Heal(i, j)
		in.wantHeldAgain(t, time.Minute)
	}, withHolds)
}

func TestHold_EndsOnTimeWithTwoNodes(t *testing.T) {
	t.Parallel()
	eachSeed(t, 2, func(t *testing.T, c *miwtest.Cluster, rng *rand.Rand) {
		in := held(t, c, rng, time.Second)
		in.wantHeldAgain(t, 4*time.Minute+time.Second)
	}, withHolds)
}

func TestHold_WaitsForAVoterOnlySoLong(t *testing.T) {
	t.Parallel()
	for nodes, waits := range map[int]bool{3: true, 5: false} {
		t.Run(fmt.Sprint(nodes), func(t *testing.T) {
			t.Parallel()
			eachSeed(t, nodes, func(t *testing.T, c *miwtest.Cluster, rng *rand.Rand) {
				in := &incident{Cluster: c, culprit: "g/0", fuse: time.Second}
				in.deploy(t, 1, 0)
				in.awaitHolds(t, 2)
				time.Sleep(time.Minute)
				in.armed.Store(false)
				c.Crash(rng.IntN(nodes))
				c.Until(time.Minute, "the session ends", func() bool { return in.view().SessionCount() < nodes })
				began := in.Elapsed()
				var want time.Duration
				if waits {
					want = time.Duration(in.deaths.Load()-1) * time.Minute
					time.Sleep(time.Minute)
					c.StepDown() // a new leader continues the wait
				}
				c.Until(6*time.Minute, "the workload runs", func() bool { return c.Owner(in.culprit) >= 0 })
				if took := in.Elapsed() - began; (took - want).Abs() > 3*time.Second {
					t.Errorf("it waited %v, want %v", took, want)
				}
			}, withHolds)
		})
	}
}

func TestHold_OutlastsARollout(t *testing.T) {
	t.Parallel()
	for _, fuse := range []time.Duration{0, 5 * time.Second} {
		t.Run(fmt.Sprint(fuse), func(t *testing.T) {
			t.Parallel()
			for seed := range *seedsFlag {
				var upgraded [3]atomic.Bool
				miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
					rng := rand.New(rand.NewPCG(*fromFlag+seed, 0))
					in := held(t, c, rng, fuse)
					time.Sleep(10 * time.Second)
					in.wantNoRetry(t, "during the rollout", func() {
						for _, i := range rng.Perm(3) {
							c.WaitReady()
							time.Sleep(2 * time.Second)
							c.Stop(i)
							time.Sleep(15 * time.Second)
							upgraded[i].Store(true)
							c.Start(i)
						}
					})
					in.wantHeldAgain(t, 10*time.Second)
				}, withHolds, func(c *miwtest.Config) {
					c.Seed = *fromFlag + seed
					c.Edit = func(i int, cfg *node.Config) {
						cfg.Labels = map[string]string{"version": fmt.Sprint(upgraded[i].Load())}
					}
				})
			}
		})
	}
}
