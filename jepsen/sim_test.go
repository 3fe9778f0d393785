package jepsen_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/internal/testing/ci"
	"github.com/miwnode/miwnode/internal/testing/replay"
	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// The number of seeds in CI, without and with the race detector.
const (
	simSeeds = 180
	simRaced = 12
)

// simulate runs one seed and returns its history.
func simulate(t *testing.T, cfg simConfig, faults []harness.Fault) (*harness.History, []harness.Step, []harness.Verdict) {
	var (
		h     *harness.History
		extra []harness.Verdict
		steps []harness.Step
	)
	synctest.Test(t, func(t *testing.T) {
		rng := rand.New(rand.NewPCG(uint64(cfg.seed), 0x6c6f6164))
		length := time.Minute + time.Duration(rng.Int64N(int64(time.Minute)))
		s := newSim(t, cfg)
		if steps = cfg.steps; steps == nil {
			steps = harness.Schedule(cfg.seed, faults, s.names, length)
		}
		if cfg.lasts > 0 {
			steps = stretch(steps, cfg.lasts)
		}
		if !s.ready(30 * time.Second) {
			t.Error("the cluster was not ready within 30 s")
		}
		for i := range 4 {
			crng := rand.New(rand.NewPCG(uint64(cfg.seed), uint64(i)))
			c := &harness.Client{
				Name: fmt.Sprintf("c%d", i+1), R: s.r, Rng: crng, Rate: harness.ClockRate(crng), Nodes: s.names,
				Load: harness.Load{Keys: []string{"raw1", "raw2"}, TTL: 3 * time.Second, Renew: 500 * time.Millisecond, Hold: 1500 * time.Millisecond, CallTimeout: 2 * time.Second},
			}
			c.Endpoint = func(n string) harness.Endpoint { return s.endpoint(n, crng) }
			s.wg.Go(func() { c.Run(s.ctx) })
		}
		octx, stop := context.WithCancel(s.ctx)
		var operator sync.WaitGroup
		if cfg.operator {
			operator.Go(func() { s.operator(append([]string{"raw1", "raw2"}, cfg.singletons...)).Run(octx) })
		}
		(&harness.Nemesis{C: s, R: s.r, Faults: faults}).Run(s.ctx, steps)
		stop()
		operator.Wait()
		h, extra = s.finish()
	})
	return h, steps, extra
}

// stretch makes faults last at least d, one after the other.
func stretch(steps []harness.Step, d time.Duration) []harness.Step {
	at := time.Duration(0)
	for i := range steps {
		steps[i].At, steps[i].For = max(at, steps[i].At), max(steps[i].For, d)
		if steps[i].Fault == "step-down" {
			steps[i].For = time.Second
		}
		at = steps[i].At + steps[i].For + 3*time.Second
	}
	return steps
}

// TestSim runs a simulated cluster under random faults: symmetric and one-way partitions, loss
// and delay, pauses, crashes with restarts at the same or a new address, clock drift and
// jumps, graceful restarts and leadership transfers.
func TestSim(t *testing.T) {
	defaultSeeds := *seedsFlag == 0 && *seedFlag == 0 && *scheduleFlag == ""
	fullSize := ci.Full() && !raceEnabled && !testing.Short()
	if defaultSeeds && fullSize && !replay.Exact() {
		t.Cleanup(func() { checkFailpointCoverage(t); checkDelayCoverage(t) })
	}
	runSeeds(t, simSeeds, simRaced, func(seed int64) seedRun {
		return seedRun{run: simulate, faults: simFaults(), cfg: singletonsConfig(seed, "random faults")}
	}, enoughSingletons)
}

// singletonsConfig returns a cluster with singletons, direct acquires and an operator.
func singletonsConfig(seed int64, name string) simConfig {
	return simConfig{seed: seed, name: name, singletons: []string{"solo1", "solo2", "solo3"}, handles: []string{"raw1", "raw2"}, operator: true, stubborn: 30}
}

func enoughSingletons(c harness.Counts) bool {
	return c.Grants >= 20 && c.Runs >= 20 && c.Faults >= 5 && c.Samples >= 20
}
