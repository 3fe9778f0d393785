package placement_test

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/miwnode/miwnode/coord/placement"
)

// rollout replaces every instance of a Problem, one at a time.
type rollout struct {
	workloads, instances int
	surge                bool // the new instance joins before the old one leaves
	shuffled             bool // in any order, not the oldest first
	hurried              bool // only one plan fits between two restarts
	weighted             bool
}

// run does three rollouts in a row. It returns the most moves of one workload in
// one of them, and the moves of all workloads in all of them.
func (r rollout) run(t *testing.T) (most, total int) {
	rng := rand.New(rand.NewPCG(uint64(r.workloads), uint64(r.instances)))
	p := placement.Problem{Workloads: numbered(r.workloads), Instances: fleet(r.instances)}
	if r.weighted {
		for w := range p.Workloads {
			p.Workloads[w].Weight = 1 + 3*rng.Float64()
		}
	}
	revision, moves := uint64(100), make([]int, r.workloads)
	p.Current = slices.Repeat([]int{placement.None}, r.workloads)
	plan := func(times int) {
		for range times {
			now, _ := placement.Moves(p, must(t, placement.Sticky{}, p), placement.MoveLimits{})
			if len(now) == 0 {
				return
			}
			for _, m := range now {
				revision++
				p.Current[m.Workload], p.Workloads[m.Workload].MovedRevision = m.To, revision
				moves[m.Workload]++
			}
		}
	}
	join := func() {
		revision++
		p.Instances = append(p.Instances, joined(fmt.Sprint("r", revision), revision))
		if r.hurried {
			plan(1)
		} else {
			plan(math.MaxInt)
		}
	}
	plan(1)
	for range 3 {
		clear(moves)
		old := slices.Clone(p.Instances)
		if r.shuffled {
			rng.Shuffle(len(old), func(i, j int) { old[i], old[j] = old[j], old[i] })
		}
		for _, in := range old {
			if r.surge {
				join()
			}
			i := slices.IndexFunc(p.Instances, func(x placement.InstanceInfo) bool { return x.ID == in.ID })
			p.Instances[i].Draining, p.Instances[i].Eligible = true, false
			plan(1)
			p = without(p, p.Current, i)
			if !r.surge {
				join()
			}
		}
		plan(math.MaxInt)
		for _, n := range moves {
			most, total = max(most, n), total+n
		}
	}
	return most, total
}

// Ensures that a rolling restart does not move the same workload at every step.
func TestSticky_RollingRestart(t *testing.T) {
	for _, c := range []struct {
		name string
		r    rollout
		most int
	}{
		{"oldest first", rollout{}, 2},
		{"any order", rollout{shuffled: true}, 3},
		{"hurried", rollout{hurried: true}, 3},
	} {
		for _, c.r.instances = range []int{3, 6, 12} {
			for _, c.r.surge = range []bool{false, true} {
				for c.r.workloads = 1; c.r.workloads <= 100; c.r.workloads += 1 + c.r.workloads/12*scale() {
					if most, total := c.r.run(t); most > c.most || total > 3*2*c.r.workloads {
						t.Errorf("%s, %+v: a workload moved %d times, want at most %d; %d moves in three rollouts, want at most two per workload in each",
							c.name, c.r, most, c.most, total)
					}
				}
			}
		}
	}
}

// Ensures the same on average where weights differ, and balance may need the
// same workload more often.
func TestSticky_RollingRestartWeighted(t *testing.T) {
	for _, surge := range []bool{false, true} {
		sum, groups := 0, 0
		for workloads := 6; workloads <= 100; workloads += 2 {
			most, _ := rollout{workloads: workloads, instances: 6, surge: surge, weighted: true}.run(t)
			sum, groups = sum+most, groups+1
		}
		mean := float64(sum) / float64(groups)
		t.Logf("surge %v: the workload that moves most moves %.1f times on average", surge, mean)
		if mean > 4 {
			t.Errorf("surge %v: want at most 4", surge)
		}
	}
}
