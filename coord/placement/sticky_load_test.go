package placement_test

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/miwnode/miwnode/coord/placement"
)

// measuredProblem has workloads with the given loads on random owners.
func measuredProblem(rng *rand.Rand, instances int, loads []float64) placement.Problem {
	var p placement.Problem
	for i := range instances {
		p.Instances = append(p.Instances, placement.InstanceInfo{ID: fmt.Sprint("i", i), JoinedRevision: uint64(i + 1), Eligible: true})
	}
	for w, load := range loads {
		p.Workloads = append(p.Workloads, placement.WorkloadInfo{Key: fmt.Sprintf("w%05d", w), Load: load, Measured: true, MovedRevision: 1000})
		p.Current = append(p.Current, rng.IntN(instances))
	}
	return p
}

// drawLoads returns loads that follow a power law, have a few heavy ones, or are uniformly random.
func drawLoads(rng *rand.Rand, n int) []float64 {
	loads, kind, exponent, heavy := make([]float64, n), rng.IntN(3), 0.3+1.2*rng.Float64(), 1+rng.IntN(15)
	for w := range loads {
		switch {
		case kind == 0:
			loads[w] = 1 / math.Pow(float64(w+1), exponent)
		case kind == 1 && w < heavy:
			loads[w] = float64(n) * (0.05 + 0.3*rng.Float64())
		default:
			loads[w] = 0.2 + rng.Float64()
		}
	}
	return loads
}

// settleLoads applies plans until one has no move.
func settleLoads(t *testing.T, p *placement.Problem) {
	t.Helper()
	for range 10 {
		to, err := placement.Place(nil, *p)
		if err != nil {
			t.Fatal(err)
		}
		if slices.Equal(to, p.Current) {
			return
		}
		p.Current, p.Joined = to, false
	}
	t.Fatal("the moves do not end")
}

func TestSticky_MeasuredLoadsSettleNearTheBest(t *testing.T) {
	worst := 0.0
	for seed := range uint64(1000) {
		rng := rand.New(rand.NewPCG(seed, 1))
		instances := 2 + rng.IntN(11)
		loads := drawLoads(rng, instances+rng.IntN(200))
		p := measuredProblem(rng, instances, loads)
		settleLoads(t, &p)
		got, greedy := make([]float64, instances), make([]float64, instances)
		for w, i := range p.Current {
			got[i] += loads[w]
		}
		for _, load := range slices.Backward(slices.Sorted(slices.Values(loads))) { // longest processing time first
			greedy[slices.Index(greedy, slices.Min(greedy))] += load
		}
		ratio := slices.Max(got) / slices.Max(greedy)
		if worst = max(worst, ratio); ratio > 1.3 {
			t.Errorf("seed %d: the busiest of %d instances has %.2f times what a new placement gives it", seed, instances, ratio)
		}
	}
	t.Logf("worst ratio: %.2f", worst)
}

func TestSticky_MeasuredLoadsKeepTheConstraints(t *testing.T) {
	for seed := range uint64(1000) {
		rng := rand.New(rand.NewPCG(seed, 2))
		instances := 4 + rng.IntN(6)
		loads := drawLoads(rng, 1+rng.IntN(80))
		p := measuredProblem(rng, instances, loads)
		p.Instances[0].Eligible = false
		p.Instances[1].Eligible, p.Instances[1].Draining = false, true
		p.Instances[2].Capacity = float64(1 + rng.IntN(5))
		p.Pinned, p.Avoid = slices.Repeat([]int{placement.None}, len(loads)), slices.Repeat([]int{placement.None}, len(loads))
		p.Pinned[0], p.Joined = 3, seed%2 == 0
		p.Can = func(i, w int) bool { return i <= 3 || (i+w)%3 != 0 }
		for w := range loads {
			in := &p.Workloads[w]
			in.Load *= []float64{1, 1e-200, 1e90}[seed%3]
			in.Measured, in.MovedRevision = w == 0 || rng.IntN(8) > 0, rng.Uint64N(12)
			if rng.IntN(5) == 0 {
				p.Current[w] = placement.None
			}
			if rng.IntN(5) == 0 {
				p.Avoid[w] = 2
			}
		}
		before := slices.Clone(p.Current)
		settleLoads(t, &p) // Place refuses an owner that cannot take the workload
		limited := 0
		for w, i := range p.Current {
			if i == 2 {
				limited++
			}
			if w > 0 && (before[w] == 0) != (i == 0) || i == p.Avoid[w] && before[w] != i {
				t.Errorf("seed %d: workload %d went from %d to %d", seed, w, before[w], i)
			}
		}
		if p.Current[0] != 3 || float64(limited) > p.Instances[2].Capacity {
			t.Errorf("seed %d: the pinned workload is on %d, and %d are on an instance with room for %v", seed, p.Current[0], limited, p.Instances[2].Capacity)
		}
	}
}

func TestSticky_IdleAndUnmeasuredWorkloads(t *testing.T) {
	p := measuredProblem(rand.New(rand.NewPCG(1, 1)), 2, []float64{30, 0, 0, 0})
	p.Workloads[2].Weight = 2
	p.Workloads[3].Measured, p.Workloads[3].Weight = false, 3
	if got, want := p.Loads(), []float64{30, 0.75, 1.5, 22.5}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	if p.Workloads[0].Load = 0; p.Loads() != nil {
		t.Errorf("got %v although all are idle", p.Loads())
	}
}

func BenchmarkSticky_MeasuredLoads(b *testing.B) {
	for _, instances := range []int{3, 50, 1000} {
		for _, state := range []string{"even", "join", "unowned"} {
			b.Run(fmt.Sprint(instances, "/", state), func(b *testing.B) {
				rng := rand.New(rand.NewPCG(1, 1))
				loads := make([]float64, 10_000)
				for w := range loads {
					loads[w] = 1 / math.Pow(float64(w+1), 0.6)
				}
				p := measuredProblem(rng, instances, loads)
				p.Current = placement.Sticky{}.Assign(p)
				switch state {
				case "join":
					p.Instances, p.Joined = append(p.Instances, placement.InstanceInfo{ID: "new", JoinedRevision: 5000, Eligible: true}), true
				case "unowned":
					p.Current = nil
				}
				for b.Loop() {
					placement.Sticky{}.Assign(p)
				}
			})
		}
	}
}
