package jepsen_test

import (
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/miwnode/miwnode/internal/testing/replay"
	"github.com/miwnode/miwnode/internal/testing/soak"
	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// ingredientFloor is the percentage of seeds that must have an ingredient in a soak run of at least
// lifecycleFloorSeeds.
type ingredientFloor struct {
	ingredient string
	percent    int
}

var lifecycleFloors = []ingredientFloor{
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
	{"checkpoints", 40},
}

const lifecycleFloorSeeds = 300

// TestSimLifecycle starts, stops, recreates and scales replicas that find each other through
// unreliable DNS, and checks that they act as one cluster.
func TestSimLifecycle(t *testing.T) {
	seeds, from := selectSeeds(40, 6)
	runStories(t, from, seeds, lifecycleFloors, runLifecycle)
}

// runStories runs each seed in a bubble, and checks the ingredients of all.
func runStories(t *testing.T, from int64, seeds int, floors []ingredientFloor, run func(*testing.T, int64, *replay.Totals) []string) {
	var totals replay.Totals
	checkTotals(t, &totals, func(n map[string]int) {
		for _, f := range floors {
			if ran := n["seeds"]; soak.Enabled() && ran >= lifecycleFloorSeeds && 100*n[f.ingredient] < f.percent*ran {
				t.Errorf("%d of %d seeds had %q, want at least %d%%", n[f.ingredient], ran, f.ingredient, f.percent)
			}
		}
	})
	replay.Run(t, from, seeds, func(t *testing.T, seed int64) (story any) {
		synctest.Test(t, func(t *testing.T) { story = run(t, seed, &totals) })
		return story
	}, &totals)
}

// runLifecycle runs and checks one seed.
func runLifecycle(t *testing.T, seed int64, totals *replay.Totals) []string {
	rng := rand.New(rand.NewPCG(uint64(seed), 0x6c696665))
	s := newLifecycleSim(t, drawLifecycleConfig(seed, rng))
	(&lifecycleWorkload{lifecycleSim: s, rng: rng, retired: map[int]*lifecycleReplica{}}).run()
	status := s.finish()
	s.ingredients["two clusters ran the singleton"] = s.history.hasOverlap()
	return s.conclude(t, s.cfg, checkLifecycle(&s.history), status, totals)
}

// conclude reports the failed checks and counts the ingredients. It returns the story and the final
// status.
func (s *lifecycleSim) conclude(t *testing.T, settings any, verdicts []harness.Verdict, status string, totals *replay.Totals) []string {
	seed := s.cfg.seed
	if failed := harness.FailedChecks(verdicts); len(failed) > 0 {
		var faults []string
		for _, v := range verdicts {
			for _, f := range v.Faults {
				faults = append(faults, v.Check+": "+f)
			}
		}
		t.Errorf("seed %d fails %v\n%s\nsettings: %+v\nstory:\n%s\nstatus:\n%sreplay: %s",
			seed, failed, strings.Join(faults, "\n"), settings, strings.Join(s.story, "\n"), status, replayCommand(t, seed))
	}
	totals.Add("seeds", 1)
	for ingredient, used := range s.ingredients {
		if used {
			totals.Add(ingredient, 1)
		}
	}
	return append(s.story, status)
}
