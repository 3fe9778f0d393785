package spreadtest

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/internal/testing/ci"
	"github.com/miwnode/miwnode/internal/testing/testenv"
)

var (
	seedsFlag = flag.Int("seeds", 0, "number of seeds to run")
	fromFlag  = flag.Int("from", 1, "first seed")
	mixesFlag = flag.Bool("mixes", false, "report the spread of mixes with groups, for which there is no bound")
)

func seeds(t *testing.T, full int, f func(t *testing.T, seed uint64)) {
	n := *seedsFlag
	if n == 0 {
		if n = full; testing.Short() || !ci.Full() {
			n = 1
		}
	}
	for seed := *fromFlag; seed < *fromFlag+n; seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) { f(t, uint64(seed)) })
		})
	}
}

// operate takes a service through its life, and calls check with the shares after each step.
func operate(t *testing.T, m mix, seed uint64, check func(step string, shares []int)) {
	s := newService(t, m, seed)
	defer s.close()
	step := func(name string, do func()) {
		before := s.runs.Load()
		do()
		shares := s.settle()
		t.Logf("%+v: %s: %v, %.2f moves per key", m, name, shares, float64(s.runs.Load()-before)/float64(m.total()))
		check(name, shares)
	}
	step("start", s.startAll)
	steps := []func(){
		func() { step("deploy with surge", func() { s.deploy(slices.Clone(s.replicas), true) }) },
		func() { step("shuffled deploy", func() { s.deploy(s.shuffled(), false) }) },
		func() { step("shuffled deploy with surge", func() { s.deploy(s.shuffled(), true) }) },
		func() { step("restart", s.restartAll) },
		func() { step("crash of all", s.crashAndRestartAll) },
	}
	for _, i := range s.random.Perm(len(steps)) {
		steps[i]()
	}
	step("lost quorum", s.loseQuorum)
	step("deploy", func() { s.deploy(slices.Clone(s.replicas), false) })

	if m.Replicas > 2 { // otherwise no quorum may be left
		step("crash", func() { s.Crash(s.busiest()) })
	}
	before, added := s.leases(), s.AddIdle()
	s.replicas = append(s.replicas, added)
	s.start(added)
	time.Sleep(5 * time.Second)
	s.settle()
	for key, l := range s.leases() {
		if l.Group == "" && l.Token != before[key].Token {
			t.Errorf("%s moved when a replica joined", key)
		}
	}
}

func checkBound(t *testing.T, m mix, seed uint64) {
	operate(t, m, seed, func(step string, shares []int) {
		// Sessions are replaced one by one after a lost quorum, and planners do not wait for that.
		if exempt := m.Groups > 0 && step == "lost quorum"; !exempt && shares[0] > m.bound() {
			t.Errorf("%+v: after the %s the shares are %v, want at most %d", m, step, shares, m.bound())
		}
	})
}

func TestSpread_Singletons(t *testing.T) {
	testenv.SkipSlow(t)
	seeds(t, 20, func(t *testing.T, seed uint64) {
		random := rand.New(rand.NewPCG(seed, 0))
		checkBound(t, mix{Replicas: 2 + int(seed%9), Singletons: 1 + random.IntN(200)}, seed)
	})
}

func TestSpread_SmallWork(t *testing.T) {
	testenv.SkipSlow(t)
	seeds(t, 5, func(t *testing.T, seed uint64) {
		checkBound(t, mix{Replicas: 5, Singletons: 20, Groups: 10, Keys: 1}, seed)
	})
}

// Ensures that groups use all replicas without any singleton's help, although their planners act at
// the same instant.
func TestSpread_GroupsOfOneKey(t *testing.T) {
	testenv.SkipSlow(t)
	seeds(t, 5, func(t *testing.T, seed uint64) {
		checkBound(t, mix{Replicas: 4, Groups: 24, Keys: 1}, seed)
	})
}

func TestSpread_Mixes(t *testing.T) {
	if !*mixesFlag {
		t.Skip("runs with -mixes")
	}
	seeds(t, 20, func(t *testing.T, seed uint64) {
		random := rand.New(rand.NewPCG(seed, 0))
		m := mix{Replicas: 2 + int(seed%9), Singletons: random.IntN(60), Groups: 1 + random.IntN(12), Keys: 1 + random.IntN(12)}
		operate(t, m, seed, func(step string, shares []int) {
			if over := shares[0] - m.bound(); over > 0 {
				t.Logf("%+v: %d over the bound after the %s", m, over, step)
			}
		})
	})
}

// Ensures that the last replica to stop, which has all the work and no quorum to release it, does not
// get everything back, even if it starts first.
func TestSpread_StoppedOneByOne(t *testing.T) {
	testenv.SkipSlow(t)
	seeds(t, 5, func(t *testing.T, seed uint64) {
		m := mix{Replicas: 5, Singletons: 20, Groups: 10, Keys: 1}
		s := newService(t, m, seed)
		defer s.close()
		s.startAll()
		s.settle()
		for _, i := range s.shuffled() {
			_ = s.Stop(i)
			time.Sleep(5 * time.Minute) // until it has lost its vote
		}
		s.startAll()
		if shares := s.settle(); shares[0] > m.bound() {
			t.Errorf("the shares are %v, want at most %d", shares, m.bound())
		}
	})
}
