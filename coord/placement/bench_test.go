package placement_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/internal/testing/soak"
)

// large returns 10,000 workloads spread evenly over 200 instances, plus one empty instance.
// The kinds are plain, weights, and catalogs, in which half of the instances lack a tenth of
// the workloads.
func large(t testing.TB, kind string) placement.Problem {
	p := placement.Problem{Workloads: numbered(10_000), Instances: fleet(200)}
	for i := range p.Instances {
		p.Instances[i].Zone = fmt.Sprint("zone ", i%3)
	}
	if kind == "catalogs" {
		p.Can = func(i, w int) bool { return i%2 == 0 || w%10 != 3 }
	}
	if kind == "weights" {
		for w := range p.Workloads {
			p.Workloads[w].Weight = 1 + float64(w*7919%100)/50
		}
	}
	p.Current = must(t, placement.Sticky{}, p)
	for w := range p.Workloads {
		p.Workloads[w].MovedRevision = uint64(1000 + w*7907%5003)
	}
	p.Instances = append(p.Instances, joined("new", 9_999))
	return p
}

var kinds = []string{"plain", "catalogs", "weights"}

// Ensures that a join in the largest group is planned in no time: at most 51
// moves, and in a soak run 50 ms at the best of a few tries.
func TestSticky_Large(t *testing.T) {
	for _, kind := range kinds {
		p := large(t, kind)
		best := time.Hour
		for range 5 {
			start := time.Now()
			a := must(t, placement.Sticky{}, p)
			now, later := placement.Moves(p, a, placement.MoveLimits{})
			best = min(best, time.Since(start))
			if n := moved(p.Current, a); n == 0 || n > 51 || len(now)+len(later) != n {
				t.Fatalf("%s: %d moved, %d of them now, %d later", kind, n, len(now), len(later))
			}
		}
		if soak.Enabled() && best > 50*time.Millisecond*time.Duration(scale()) {
			t.Errorf("%s: %v for a join", kind, best)
		}
	}
}

func BenchmarkSticky_Join(b *testing.B) {
	for _, kind := range kinds {
		b.Run(kind, func(b *testing.B) {
			p := large(b, kind)
			b.ReportAllocs()
			for b.Loop() {
				placement.Sticky{}.Assign(p)
			}
			b.ReportMetric(float64(moved(p.Current, placement.Sticky{}.Assign(p))), "moves")
		})
	}
}

func BenchmarkSticky_Fresh(b *testing.B) {
	for _, kind := range kinds {
		b.Run(kind, func(b *testing.B) {
			p := large(b, kind)
			p.Current = nil
			b.ReportAllocs()
			for b.Loop() {
				placement.Sticky{}.Assign(p)
			}
		})
	}
}

// The most that one plan moves for balance: a second instance takes half.
func BenchmarkSticky_Split(b *testing.B) {
	for _, kind := range kinds {
		b.Run(kind, func(b *testing.B) {
			p := large(b, kind)
			p.Instances, p.Current = p.Instances[:2], make([]int, len(p.Workloads))
			for b.Loop() {
				placement.Sticky{}.Assign(p)
			}
		})
	}
}

func BenchmarkPlace_Join(b *testing.B) {
	p := large(b, "catalogs")
	b.ReportAllocs()
	for b.Loop() {
		a, err := placement.Place(placement.Sticky{}, p)
		if err != nil {
			b.Fatal(err)
		}
		placement.Moves(p, a, placement.MoveLimits{})
	}
}
