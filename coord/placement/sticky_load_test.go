package placement_test

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/fsm"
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
	byWeight := *p
	byWeight.Workloads = slices.Clone(p.Workloads)
	for w := range byWeight.Workloads {
		byWeight.Workloads[w].Measured = false
	}
	p.Home = placement.Sticky{}.Assign(byWeight)
	for range 10 {
		to, err := placement.Place(nil, *p)
		if err != nil {
			t.Fatal(err)
		}
		if slices.Equal(to, p.Current) {
			return
		}
		p.Current = to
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
		counts, greedyCounts := make([]int, instances), make([]int, instances)
		bound := (3*len(loads) + 2*instances - 1) / (2 * instances)
		for w, i := range p.Current {
			got[i] += loads[w]
			counts[i]++
		}
		for _, load := range slices.Backward(slices.Sorted(slices.Values(loads))) { // longest processing time first
			lightest := -1
			for i := range greedy {
				if greedyCounts[i] < bound && (lightest < 0 || greedy[i] < greedy[lightest]) {
					lightest = i
				}
			}
			greedy[lightest] += load
			greedyCounts[lightest]++
		}
		if slices.Max(counts) > bound {
			t.Errorf("seed %d: the counts are %v, and the bound is %d", seed, counts, bound)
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
		p.Pinned[0], p.Waits = 3, seed%2 == 0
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
	if got, want := p.Loads(), []float64{30, 0, 0, 22.5}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	if p.Workloads[0].Load = 0; p.Loads() != nil {
		t.Errorf("got %v although all are idle", p.Loads())
	}
}

func TestSticky_EndsForExtremeLoads(t *testing.T) {
	extremes := []float64{0, math.SmallestNonzeroFloat64, 1e-300, 1e-9, 1, 1 + 1e-15, 1e50, fsm.MaxLoad}
	for seed := range uint64(2000) {
		rng := rand.New(rand.NewPCG(seed, 3))
		loads := make([]float64, 1+rng.IntN(30))
		for w := range loads {
			loads[w] = extremes[rng.IntN(1+int(seed)%len(extremes))]
		}
		p := measuredProblem(rng, 1+rng.IntN(6), loads)
		for w := range p.Workloads {
			p.Workloads[w].Weight, p.Workloads[w].Measured = extremes[rng.IntN(len(extremes))], rng.IntN(4) > 0
		}
		p.Instances[0].Behind = seed%2 == 0
		if _, err := placement.Place(nil, p); err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
	}
}

func TestSticky_WorkloadsAwayFromHome(t *testing.T) {
	for name, c := range map[string]struct {
		loads   []float64 // of six workloads, of which the first two have the home 0
		current []int
		edit    func(*placement.Problem)
		want    []int
	}{
		"one leaves a busy home":  {[]float64{5, 5, 1, 1, 1, 1}, []int{0, 0, 1, 1, 2, 2}, nil, []int{0, 2, 1, 1, 1, 2}},
		"not while moves wait":    {[]float64{5, 5, 1, 1, 1, 1}, []int{0, 0, 1, 1, 2, 2}, func(p *placement.Problem) { p.Waits = true }, []int{0, 0, 1, 1, 2, 2}},
		"unless it has no owner":  {[]float64{5, 5, 1, 1, 1, 1}, []int{0, -1, 1, 1, 2, 2}, func(p *placement.Problem) { p.Waits = true }, []int{0, 2, 1, 1, 2, 2}},
		"it stays while it helps": {[]float64{5, 4, 2, 2, 0, 0}, []int{0, 2, 1, 1, 2, 2}, nil, []int{0, 2, 1, 1, 2, 2}},
		"and then returns":        {[]float64{1, 1, 1, 1, 1, 1}, []int{0, 2, 1, 1, 2, 2}, nil, []int{0, 0, 1, 1, 2, 2}},
		"it leaves an instance that is behind": {
			[]float64{5, 4, 0, 0, 0, 0}, []int{0, 2, 1, 1, 2, 2}, func(p *placement.Problem) { p.Instances[2].Behind = true }, []int{0, 1, 1, 1, 2, 2},
		},
		"idle ones do not flee from a trickle": {[]float64{1, 0, 1, 0, 0, 0}, []int{0, 0, 1, 1, 2, 2}, nil, []int{0, 0, 1, 1, 2, 2}},
	} {
		p := measuredProblem(rand.New(rand.NewPCG(1, 1)), 3, c.loads)
		p.Current, p.Home = c.current, []int{0, 0, 1, 1, 2, 2}
		if c.edit != nil {
			c.edit(&p)
		}
		if got := must(t, placement.Sticky{}, p); !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

func BenchmarkSticky_MeasuredLoads(b *testing.B) {
	for _, exponent := range []float64{0.6, 1, 1.5} {
		for _, state := range []string{"by count", "even", "join", "unowned"} {
			for _, instances := range []int{3, 100, 1000} {
				b.Run(fmt.Sprint(exponent, "/", state, "/", instances), func(b *testing.B) {
					rng := rand.New(rand.NewPCG(1, 1))
					loads := make([]float64, 10_000)
					for rank, w := range rng.Perm(len(loads)) {
						loads[w] = 1 / math.Pow(float64(rank+1), exponent)
					}
					p := measuredProblem(rng, instances, loads)
					for w := range p.Current {
						p.Current[w] = w % instances
					}
					if state != "by count" {
						p.Current = placement.Sticky{}.Assign(p)
					}
					switch state {
					case "join":
						p.Instances = append(p.Instances, placement.InstanceInfo{ID: "new", JoinedRevision: 5000, Eligible: true})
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
}
