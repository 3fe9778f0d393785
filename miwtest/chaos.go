package miwtest

import (
	"math/rand/v2"
	"slices"
	"time"
)

// Fault is a kind of fault that Chaos injects.
type Fault string

// Faults of Chaos. Each lasts up to fifteen seconds and is then undone.
const (
	FaultCrash    Fault = "crash"     // kill -9, then a start
	FaultRestart  Fault = "restart"   // a graceful restart, as in a deploy
	FaultPause    Fault = "pause"     // SIGSTOP, then SIGCONT
	FaultIsolate  Fault = "isolate"   // a node is cut off from all others
	FaultCut      Fault = "cut"       // a link is cut
	FaultDelay    Fault = "delay"     // a node's packets are delayed and dropped
	FaultDrain    Fault = "drain"     // an operator drains a node, and undrains it
	FaultStepDown Fault = "step down" // the raft leader transfers leadership
)

// AllFaults are the faults of Chaos, in no particular order.
var AllFaults = []Fault{FaultCrash, FaultRestart, FaultPause, FaultIsolate, FaultCut, FaultDelay, FaultDrain, FaultStepDown}

// Chaos injects the given faults, or all faults if none is given, one at a time in random
// order for at least d of simulated time, and then calls Calm. Config.Seed determines the
// random choices.
func (c *Cluster) Chaos(d time.Duration, faults ...Fault) {
	c.t.Helper()
	if len(faults) == 0 {
		faults = slices.Clone(AllFaults)
	}
	rng := rand.New(rand.NewPCG(c.seed, uint64(c.Elapsed())))
	for end := time.Now().Add(d); time.Now().Before(end); {
		time.Sleep(between(rng, 0, 5*time.Second))
		c.inject(faults[rng.IntN(len(faults))], rng)
	}
	c.Calm()
}

// inject injects one fault and undoes it.
func (c *Cluster) inject(f Fault, rng *rand.Rand) {
	c.t.Helper()
	i := rng.IntN(c.Len())
	j := (i + 1 + rng.IntN(c.Len()-1)) % c.Len()
	lasts := between(rng, 100*time.Millisecond, 15*time.Second)
	if !c.active(i) { // the process exited by itself and is about to restart
		return
	}
	switch f {
	case FaultCrash:
		c.Crash(i)
		time.Sleep(lasts)
		c.Start(i)
	case FaultRestart:
		c.Restart(i)
	case FaultPause:
		c.Pause(i)
		time.Sleep(lasts)
		c.Resume(i)
	case FaultIsolate:
		c.Isolate(i)
		time.Sleep(lasts)
		c.Rejoin(i)
	case FaultCut:
		c.Cut(i, j)
		time.Sleep(lasts)
		c.Heal(i, j)
	case FaultDelay:
		c.notef("packets of node %d are delayed and dropped", i)
		for to := range c.Len() {
			c.inner.Net.SetDelay(c.Host(i), c.Host(to), 50*time.Millisecond, 100*time.Millisecond)
			c.inner.Net.SetLoss(c.Host(i), c.Host(to), 0.1)
		}
		time.Sleep(lasts)
		c.inner.Net.HealAll()
	case FaultDrain:
		c.Drain(i)
		time.Sleep(lasts)
		if c.Running(i) {
			c.Undrain(i)
		}
	case FaultStepDown:
		c.StepDown()
	}
}

func between(rng *rand.Rand, least, most time.Duration) time.Duration {
	return least + time.Duration(rng.Int64N(int64(most-least)))
}
