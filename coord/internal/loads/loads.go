// Package loads adds up the load of each instance of a group and formats it.
// Move reasons (package placement) and explanations (package coord) both use
// it, so that they report the same figures.
package loads

import (
	"math"
	"strconv"

	"github.com/miwnode/miwnode/internal/base/meter"
)

// Instance is the part of an instance that a Table needs.
type Instance struct {
	ID       string
	Capacity float64 // sum of weights; 0 means unlimited
}

// Rounding is the error that a sum of weights may have.
const Rounding = 1e-9

// An instance whose measured load exceeds its due by the fraction StartExcess starts a rebalancing, which
// continues until none exceeds it by StopExcess. The due is the mean load, or that of its heaviest workload.
const (
	StartExcess = 0.2
	StopExcess  = 0.08
)

// Table holds the load of each instance. Workloads and instances are identified
// by index. A workload counts with its measured load or, if the group has none,
// with its weight. If all weights are equal, each counts as 1.
type Table struct {
	// Load is indexed by instance. An ID that occurs twice has all its load at
	// its canonical index.
	Load []float64
	Used []float64 // the same for weights, in the unit of the capacities

	weights   []float64
	measured  []float64 // by workload; nil if the group has no measured loads
	instances []Instance
	canonical []int
	uniform   bool // all weights are equal
}

// New returns the loads that result when owners[w] runs workload w. A missing
// or out-of-range owner means none. joinOrder holds one index per instance ID,
// which becomes the canonical index of that ID.
func New(weights, measured []float64, instances []Instance, joinOrder, owners []int) *Table {
	t := &Table{Load: make([]float64, len(instances)), weights: weights, measured: measured, instances: instances, uniform: true}
	t.Used = make([]float64, len(instances))
	t.canonical = Canonical(len(instances), joinOrder, func(i int) string { return instances[i].ID })
	for _, w := range weights {
		t.uniform = t.uniform && Weight(w) == Weight(weights[0])
	}
	for w, i := range owners[:min(len(owners), len(weights))] {
		if i >= 0 && i < len(instances) {
			t.Add(w, t.canonical[i])
		}
	}
	return t
}

// Canonical returns, for each of n instances, the element of joinOrder that has its ID.
func Canonical(n int, joinOrder []int, id func(int) string) []int {
	canonical := make([]int, n)
	if len(joinOrder) == n { // no ID occurs twice
		for i := range canonical {
			canonical[i] = i
		}
		return canonical
	}
	byID := make(map[string]int, len(joinOrder))
	for _, i := range joinOrder {
		byID[id(i)] = i
	}
	for i := range canonical {
		canonical[i] = byID[id(i)]
	}
	return canonical
}

// Weight returns the effective value of a declared weight: w if it is positive
// and finite, otherwise 1.
func Weight(w float64) float64 {
	if w > 0 && !math.IsInf(w, 1) {
		return w
	}
	return 1
}

// Canonical returns the index that stands for all instances with the ID of
// instance i. A negative index, which means no instance, is returned unchanged.
func (t *Table) Canonical(i int) int {
	if i < 0 {
		return i
	}
	return t.canonical[i]
}

// Size returns the load that workload w adds to its owner.
func (t *Table) Size(w int) float64 {
	if t.measured != nil {
		return t.measured[w]
	}
	return t.Weight(w)
}

// Weight returns how much of its owner's capacity workload w uses.
func (t *Table) Weight(w int) float64 {
	if t.uniform {
		return 1
	}
	return Weight(t.weights[w])
}

// Add adds workload w to instance i.
func (t *Table) Add(w, i int) {
	t.Load[i] += t.Size(w)
	t.Used[i] += t.Weight(w)
}

// Remove removes workload w from instance i.
func (t *Table) Remove(w, i int) {
	t.Load[i] -= t.Size(w)
	t.Used[i] -= t.Weight(w)
}

// Room returns the spare capacity of instance i.
func (t *Table) Room(i int) float64 {
	if c := t.Capacity(i); c > 0 {
		return c - t.Used[i]
	}
	return math.Inf(1)
}

// Fits reports whether instance i has room for workload w.
func (t *Table) Fits(w, i int) bool { return t.Room(i) >= t.Weight(w)-Rounding }

// FairShare returns the mean load of n instances that share the given workloads. It leaves out
// the workloads above that mean, and an instance for each.
func (t *Table) FairShare(lightestFirst []int, n int) float64 {
	sums := make([]float64, len(lightestFirst)+1) // subtracting a heavy load would lose the light ones
	for k, w := range lightestFirst {
		sums[k+1] = sums[k] + t.Size(w)
	}
	k := len(lightestFirst)
	for k > 1 && n > 1 && t.Size(lightestFirst[k-1]) > sums[k]/float64(n) {
		k, n = k-1, n-1
	}
	return sums[k] / float64(n)
}

// Capacity returns the capacity of instance i in weights or, if those are
// equal, in workloads; 0 means unlimited.
func (t *Table) Capacity(i int) float64 {
	c := t.instances[i].Capacity
	if c > 0 && t.uniform {
		return math.Floor(c/Weight(t.weights[0]) + Rounding)
	}
	return max(c, 0)
}

// Describe returns the load of instance i as text, such as "3 workloads". Measured loads are
// called estimates, because unmeasured workloads count too.
func (t *Table) Describe(i int) string {
	if t.measured == nil || t.Used[i] < Rounding {
		return t.DescribeUsed(i)
	}
	return "an estimated load of " + meter.Format(t.Load[i])
}

// DescribeUsed is like Describe, for what counts against the capacity.
func (t *Table) DescribeUsed(i int) string {
	switch {
	case t.Used[i] < Rounding:
		return "no workloads"
	case !t.uniform:
		return "a load of " + Format(t.Used[i])
	case t.Used[i] == 1:
		return "1 workload"
	}
	return strconv.Itoa(int(t.Used[i])) + " workloads"
}

// Format formats a load with at most three decimals.
func Format(x float64) string { return strconv.FormatFloat(math.Round(x*1000)/1000, 'f', -1, 64) }
