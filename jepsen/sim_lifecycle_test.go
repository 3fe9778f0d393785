package jepsen_test

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/miwnode/miwnode/internal/testing/soak"
	"github.com/miwnode/miwnode/jepsen"
)

// lifecycleFloors gives the percentage of seeds that must have each ingredient in a soak run
// of at least lifecycleFloorSeeds.
var lifecycleFloors = []struct {
	ingredient string
	percent    int
}{
	{"ephemeral", 30},
	{"persistent", 20},
	{generatedIDs, 15},
	{configuredIDs, 15},
	{ordinalIDs, 15},
	{"one replica", 3},
	{"six or more replicas", 7},
	{"static list", 5},
	{"stops during the first start", 15},
	{"recreation of all replicas", 15},
	{"leftover directory", 10},
	{"scaling", 7},
	{"Leave", 1},
	{"crashes", 5},
	{"address reuse", 7},
	{string(dnsStale), 10},
	{string(dnsPartial), 5},
	{string(dnsIncomplete), 5},
	{string(dnsHiding), 4},
	{"once without a join list", 3},
	{"stranger", 7},
	{foreignAnswer[false], 4},
	{foreignAnswer[true], 2},
	{"two clusters ran the singleton", 5},
	{"ErrRejoin", 4},
	{"Rejoin", 2},
}

const lifecycleFloorSeeds = 300

// TestSimLifecycle starts, stops, recreates and scales replicas that find each other through
// unreliable DNS, and checks that they act as one cluster.
func TestSimLifecycle(t *testing.T) {
	seeds, from := selectSeeds(t, 40, 6)
	var (
		mu     sync.Mutex
		ran    int
		counts = map[string]int{}
	)
	t.Cleanup(func() {
		var lines []string
		for _, f := range lifecycleFloors {
			lines = append(lines, fmt.Sprintf("%6d %s", counts[f.ingredient], f.ingredient))
			if soak.Enabled() && ran >= lifecycleFloorSeeds && 100*counts[f.ingredient] < f.percent*ran {
				t.Errorf("%d of %d seeds had %q, want at least %d%%", counts[f.ingredient], ran, f.ingredient, f.percent)
			}
		}
		t.Logf("ingredients of %d seeds:\n%s", ran, strings.Join(lines, "\n"))
	})
	for seed := from; seed < from+int64(seeds); seed++ {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				ingredients := runLifecycle(t, seed)
				mu.Lock()
				defer mu.Unlock()
				ran++
				for ingredient, used := range ingredients {
					if used {
						counts[ingredient]++
					}
				}
			})
		})
	}
}

// runLifecycle runs and checks one seed, and returns its ingredients.
func runLifecycle(t *testing.T, seed int64) map[string]bool {
	rng := rand.New(rand.NewPCG(uint64(seed), 0x6c696665))
	s := newLifecycleSim(t, drawLifecycleConfig(seed, rng))
	(&lifecycleWorkload{lifecycleSim: s, rng: rng, retired: map[int]*lifecycleReplica{}}).run()
	status := s.finish()
	s.ingredients["two clusters ran the singleton"] = s.history.hasOverlap()
	verdicts := checkLifecycle(&s.history)
	if failed := jepsen.FailedChecks(verdicts); len(failed) > 0 {
		var faults []string
		for _, v := range verdicts {
			for _, f := range v.Faults {
				faults = append(faults, v.Check+": "+f)
			}
		}
		t.Errorf("seed %d fails %v\n%s\nsettings: %+v\nstory:\n%s\nstatus:\n%sreplay: MIW_SIM_LOG=FILE go test ./jepsen -run 'TestSimLifecycle$' -seed %d -count 20 -failfast",
			seed, failed, strings.Join(faults, "\n"), s.cfg, strings.Join(s.story, "\n"), status, seed)
	}
	return s.ingredients
}
