package loadtest

import (
	"context"
	"math/rand/v2"
	"runtime/pprof"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/miwtest"
)

// Some workloads of one replica become heavy, and the service is then doubled.
func TestBalance_ScaleUp(t *testing.T) {
	t.Parallel()
	eachSeed(t, 6, func(t *testing.T, c *miwtest.Cluster, rng *rand.Rand) {
		f := deploy(t, c, rng, 3, slices.Repeat([]float64{1}, 150+rng.IntN(100)))
		time.Sleep(time.Duration(rng.IntN(300)) * time.Second)
		heavy := 6 * (1 + rng.IntN(3))
		f.change(func() {
			rate := float64(200+rng.IntN(100)) / float64(heavy)
			for _, w := range rng.Perm(f.size) {
				if heavy > 0 && f.owner(w) == 0 {
					f.demand[w], heavy = rate, heavy-1
				}
			}
		})
		var onThree, onSix time.Duration
		moves, _ := f.moves(func() {
			onThree = f.settles(3, 5*time.Minute)
			f.grow()
			onSix = f.settles(6, 2*time.Minute)
		})
		revision := f.view().Revision()
		later, _ := f.moves(func() { time.Sleep(10 * time.Minute) })
		entries := f.view().Revision() - revision
		t.Logf("even after %v and %v, ratio %.2f, %d moves, then %d moves and %d entries", onThree, onSix, f.ratio(6), moves, later, entries)
		if onThree > 4*time.Minute || onSix > time.Minute || moves > 200 || later > 0 {
			t.Error("want at most 4m0s, 1m0s, 200 moves, and then none")
		}
	})
}

// A rebalancing that needs a displacement ends although each plan may make only one move.
func TestBalance_OneMoveAtATime(t *testing.T) {
	t.Parallel()
	eachSeed(t, 4, func(t *testing.T, c *miwtest.Cluster, rng *rand.Rand) {
		f := deploy(t, c, rng, 4, slices.Repeat([]float64{1}, 60), func(c *miwnode.GroupConfig) { c.MaxMoves = 1 })
		f.change(func() {
			for w, heavy := 0, 2; heavy > 0; w++ {
				if f.owner(w) == 0 {
					f.demand[w], heavy = 24, heavy-1
				}
			}
		})
		took := f.settles(4, 4*time.Minute)
		if moves, _ := f.moves(func() { time.Sleep(3 * time.Minute) }); took > 4*time.Minute || moves > 0 {
			t.Errorf("even after %v, and then %d moves", took, moves)
		}
	})
}

func TestBalance_SurvivesADeploy(t *testing.T) {
	t.Parallel()
	eachSeed(t, 6, func(t *testing.T, c *miwtest.Cluster, rng *rand.Rand) {
		f := deploy(t, c, rng, 6, zipf(rng, 200, 0.5+0.8*rng.Float64()))
		if took := f.settles(6, 5*time.Minute); took > 4*time.Minute {
			t.Errorf("even after %v", took)
		}
		order := []int{0, 1, 2, 3, 4, 5}
		if rng.IntN(2) == 0 {
			slices.Reverse(order)
		}
		var after float64
		moves, most := f.moves(func() {
			f.restartAll(order, time.Duration(1+rng.IntN(20))*time.Second, time.Duration(5+rng.IntN(40))*time.Second)
			after = f.ratio(6)
			time.Sleep(2 * time.Minute)
		})
		t.Logf("ratio %.2f, %d moves, at most %d of one workload", after, moves, most)
		if after > 1.3 || moves > 450 {
			t.Error("want at most 1.3, and little more than two moves of each workload")
		}
	})
}

func TestBalance_DoesNotChaseBursts(t *testing.T) {
	if testing.Short() {
		t.Skip("simulates two hours")
	}
	t.Parallel()
	for name, c := range map[string]struct{ burst, period time.Duration }{
		"60s in 900": {time.Minute, 15 * time.Minute},
		"10s in 300": {10 * time.Second, 5 * time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			eachSeed(t, 6, func(t *testing.T, cluster *miwtest.Cluster, rng *rand.Rand) {
				f := deploy(t, cluster, rng, 6, zipf(rng, 200, 0.8))
				byCount, phases := f.ratio(6), make([]time.Duration, f.size)
				for w := range phases {
					phases[w] = time.Duration(rng.Int64N(int64(c.period)))
				}
				f.change(func() {
					f.shape = func(w int, at time.Duration) float64 {
						if (at+phases[w])%c.period < c.burst {
							return float64(c.period / c.burst)
						}
						return 0
					}
				})
				first, _ := f.moves(func() { time.Sleep(15 * time.Minute) })
				mean := 0.0
				moves, _ := f.moves(func() {
					for range 60 {
						time.Sleep(time.Minute)
						mean += f.ratio(6) / 60
					}
				})
				t.Logf("%d moves in the first 15 minutes; then ratio %.2f against %.2f by count, and %d moves in an hour", first, mean, byCount, moves)
				if moves >= 100 || mean > max(byCount, 1.3) {
					t.Error("want under 100 moves, and no worse than by count")
				}
			})
		})
	}
}

func TestBalance_ConstantLoadsAreQuiet(t *testing.T) {
	if testing.Short() {
		t.Skip("simulates 50 nodes")
	}
	eachSeed(t, 50, func(t *testing.T, c *miwtest.Cluster, rng *rand.Rand) {
		f := deploy(t, c, rng, 50, zipf(rng, 10_000, 0.5+0.2*rng.Float64()))
		took := f.settles(50, 5*time.Minute)
		revision := f.view().Revision()
		moves, _ := f.moves(func() { time.Sleep(*quietFlag) })
		entries := f.view().Revision() - revision
		t.Logf("even after %v, ratio %.2f, then %d moves and %d entries in %v", took, f.ratio(50), moves, entries, *quietFlag)
		if took > 4*time.Minute || moves > 0 || float64(entries) > 50*quietFlag.Hours() {
			t.Error("want at most 4m0s, no move, and 50 entries an hour")
		}
	})
}

func TestBalance_ByCountAfterARollback(t *testing.T) {
	t.Parallel()
	eachSeed(t, 3, func(t *testing.T, c *miwtest.Cluster, rng *rand.Rand) {
		demand := slices.Repeat([]float64{1}, 30)
		demand[7] = 20
		f := deploy(t, c, rng, 3, demand)
		time.Sleep(3 * time.Minute)
		e, err := coord.Why(f.view(), "g", "7", nil)
		if err != nil || !strings.Contains(strings.Join(e.Because, "\n"), "heavier than a member's fair share") || f.counts()[f.owner(7)] > 2 {
			t.Errorf("the heavy workload is not nearly alone, or why does not say so: %v, %+v, %v", f.counts(), e, err)
		}
		if slices.Max(f.counts()) > 15 {
			t.Errorf("the counts are %v", f.counts())
		}
		f.silent.Store(true)
		f.restartAll([]int{0, 1, 2}, time.Second, 10*time.Second)
		time.Sleep(55 * time.Minute)
		if f.counts()[f.owner(7)] > 5 {
			t.Errorf("the loads were dropped early: %v", f.counts())
		}
		time.Sleep(7 * time.Minute)
		if counts := f.counts(); !slices.Equal(counts, []int{10, 10, 10}) || f.group().LoadsRevision != 0 {
			t.Errorf("got %v, and loads from revision %d", counts, f.group().LoadsRevision)
		}
	})
}

func TestRunsHaveAProfileLabel(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
			app := n.App()
			idle := func(ctx context.Context, l *miwnode.Lease) error { l.Sleep(ctx, time.Hour); return nil }
			app.Singleton("labelled-singleton", idle)
			app.Group("labelled", []string{"a"}, func(ctx context.Context, _ string, l *miwnode.Lease) error { return idle(ctx, l) })
			app.Schedule("labelled-schedule", "@every 1s", func(ctx context.Context, r miwnode.ScheduleRun) error { return idle(ctx, r.Lease) })
			return app.Run(ctx)
		})
		time.Sleep(10 * time.Second)
		var profile strings.Builder
		if err := pprof.Lookup("goroutine").WriteTo(&profile, 1); err != nil {
			t.Fatal(err)
		}
		for _, key := range []string{"labelled-singleton", "labelled/a", "schedules/labelled-schedule"} {
			if !slices.ContainsFunc(strings.Split(profile.String(), "\n\n"), func(stack string) bool {
				return strings.Contains(stack, `"miw_key":"`+key+`"`) && strings.Contains(stack, "TestRunsHaveAProfileLabel")
			}) {
				t.Errorf("no run has the label of %s", key)
			}
		}
	}, func(c *miwtest.Config) { c.Nodes = 1 })
}
