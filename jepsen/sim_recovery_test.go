package jepsen_test

import (
	"math/rand/v2"
	"testing"

	"github.com/miwnode/miwnode/internal/testing/replay"
)

var recoveryFloors = []ingredientFloor{
	{"recovery", 35},
	{"plain recovery", 10},
	{"several recoveries", 3},
	{"survivors with different checkpoints", 1},
	{"recovery after a blocked wait", 10},
	{"crash inside a recovery", 7},
	{"fault before the first grant", 4},
	{"return after a recovery", 2},
	{"loss of the winning generation", 1},
	{"recovery without a replacement", 1},
	{"new bootstrap", 7},
	{"return beside a new cluster", 3},
	{"loss during an admission", 1},
	{"one replica", 3},
	{"six or more replicas", 3},
	{"address reuse", 10},
	{ordinalIDs, 15},
	{"return beside successors", 5},
	{"full restart", 3},
	{"clean restart", 2},
	{"return after a clean stop", 1},
	{"partition alone", 4},
	{"partition longer than the wait", 5},
	{"dead replica listed for longer than the wait", 3},
	{string(fateHidden), 5},
	{string(fateRestarted), 5},
	{string(dnsStale), 7},
	{string(dnsFailing), 3},
}

// TestSimRecovery kills and replaces ephemeral replicas that have Config.AutoRecover, also during a
// recovery, and checks that their work resumes by itself and never has two owners.
func TestSimRecovery(t *testing.T) {
	seeds, from := selectSeeds(12, 2)
	runStories(t, from, seeds, recoveryFloors, func(t *testing.T, seed int64, totals *replay.Totals) []string {
		rng := rand.New(rand.NewPCG(uint64(seed), 0x6865616c))
		s := newRecoverySim(t, drawRecoveryConfig(seed, rng))
		(&recoveryWorkload{recoverySim: s, rng: rng}).run()
		status := s.finish()
		return s.conclude(t, s.settings, checkRecovery(&s.records), status, totals)
	})
}
