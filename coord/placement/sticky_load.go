package placement

import (
	"cmp"
	"math"
	"slices"

	"github.com/miwnode/miwnode/coord/internal/loads"
)

// This file is Sticky for measured loads. It starts from the placement by weight, which is each
// workload's home, and departs from it only as far as the loads require.

const (
	// minGain is the least improvement that is worth a move, as a fraction of the mean load.
	minGain = 0.04
	// maxShare limits the weight that loads can give an instance, as a multiple of the mean weight.
	maxShare = 1.5
	// maxRounds limits the sweeps of one plan. The first does nearly all the work.
	maxRounds = 3
)

// Loads returns the load that each workload counts for, or nil if no load above 0 has been measured.
// An unmeasured workload counts as its weight times the measured load per unit of weight.
func (p *Problem) Loads() []float64 {
	if !slices.ContainsFunc(p.Workloads, func(in WorkloadInfo) bool { return in.Measured && in.Load > 0 }) {
		return nil
	}
	var load, weight float64
	for _, w := range p.KeyOrder() {
		if in := &p.Workloads[w]; in.Measured {
			load, weight = load+in.Load, weight+p.weight(w)
		}
	}
	sizes := make([]float64, len(p.Workloads))
	for w, in := range p.Workloads {
		if sizes[w] = in.Load; !in.Measured {
			sizes[w] = min(p.weight(w)/weight, 1e100) * load
		}
	}
	return sizes
}

// atHome returns the problem as if every workload that may return to its home had done so.
func (p *Problem) atHome() Problem {
	home := *p
	if p.Home == nil {
		return home
	}
	home.Current = make([]int, len(p.Workloads))
	for w := range p.Workloads {
		home.Current[w] = p.at(p.Current, w)
		if i := p.at(p.Home, w); i != None && i != p.at(p.Avoid, w) && p.Takes(i, w) && !p.isCordonedOwner(w) {
			home.Current[w] = i
		}
	}
	return home
}

// isCordonedOwner reports whether the workload is on a cordoned instance, which keeps it.
func (p *Problem) isCordonedOwner(w int) bool {
	i := p.at(p.Current, w)
	return i != None && !p.Instances[i].Eligible && p.Takes(i, w)
}

// loadProblem holds what stays the same while Sticky evens out measured loads.
type loadProblem struct {
	Problem
	sizes         []float64 // by workload
	home          Assignment
	heaviestFirst []int   // the workloads that may leave their homes
	eligible      []int   // the instances that accept workloads
	rank          []int   // by instance; among equal loads, the lowest rank receives first
	mean          float64 // load of the eligible instances that are not behind
	meanWeight    float64 // of all eligible instances, in the unit of loads.Table.Used
}

// loadState is an assignment, and the loads that result from it.
type loadState struct {
	*loadProblem
	*loads.Table
	owner     Assignment
	heaviest  []float64 // by instance, the largest of its workloads when the state was made
	receivers []int     // the eligible instances that are not behind, lightest first
}

// assignByLoad returns an assignment that departs from home where that evens out the loads.
func assignByLoad(p Problem, sizes []float64, home Assignment) Assignment {
	st := newLoadState(p, sizes, home)
	st = st.returnHome()
	for range maxRounds {
		excess := loads.StartExcess
		if !slices.Equal(st.owner, p.Current) { // noise would soon restart a rebalancing that ended near that limit
			excess = loads.StopExcess + minGain
		}
		next := st.sweep(excess)
		if !next.improves(st, excess) {
			next = st.sweep(math.Inf(1))
		}
		if !next.improves(st, excess) {
			break
		}
		st = next.returnHome()
	}
	return st.owner
}

// newLoadState leaves every workload on its owner if it may stay there, and sends the others home.
func newLoadState(p Problem, sizes []float64, home Assignment) *loadState {
	lp := &loadProblem{Problem: p, sizes: sizes, home: home, rank: make([]int, len(p.Instances))}
	lp.eligible = slices.DeleteFunc(p.JoinOrder(), func(i int) bool { return !p.Instances[i].Eligible || p.Instances[i].Draining })
	for n, i := range lp.eligible {
		lp.rank[i] = -n // the newest, which a rolling restart has already replaced
	}
	table, owner := newTable(p, sizes, nil), slices.Clone(home)
	for _, w := range p.KeyOrder() {
		if home[w] == None || p.pin(w) != None || p.isCordonedOwner(w) {
			continue
		}
		lp.heaviestFirst = append(lp.heaviestFirst, w)
		if i := p.at(p.Current, w); i != None && p.Takes(i, w) {
			owner[w] = table.Canonical(i)
		}
	}
	slices.SortStableFunc(lp.heaviestFirst, func(x, y int) int { return cmp.Compare(sizes[y], sizes[x]) })
	st := lp.stateOf(owner)
	for _, i := range lp.eligible {
		lp.meanWeight += st.Used[i] / float64(len(lp.eligible))
	}
	return st
}

// stateOf returns the state in which owner, which it copies, holds.
func (lp *loadProblem) stateOf(owner Assignment) *loadState {
	st := &loadState{loadProblem: lp, Table: newTable(lp.Problem, lp.sizes, nil), owner: slices.Clone(owner), heaviest: make([]float64, len(lp.Instances))}
	for _, w := range lp.KeyOrder() {
		if i := owner[w]; i != None {
			st.Add(w, i)
			st.heaviest[i] = max(st.heaviest[i], lp.sizes[w])
		}
	}
	st.receivers = slices.DeleteFunc(slices.Clone(lp.eligible), func(i int) bool { return lp.Instances[i].Behind })
	slices.SortFunc(st.receivers, st.compare)
	lp.mean = 0
	for _, i := range st.receivers {
		lp.mean += st.Load[i] / float64(len(st.receivers))
	}
	return st
}

// returnHome returns the state in which workloads are home again, unless their absence still helps.
func (st *loadState) returnHome() *loadState {
	for returned := true; returned; { // each return can make room for another, or exceed a limit
		returned = false
		for _, w := range st.heaviestFirst {
			if from := st.owner[w]; from != st.home[w] && (st.mustReturn(w, from) || st.mayReturn(w, from)) {
				st.move(w, st.home[w])
				returned = true
			}
		}
	}
	return st.stateOf(st.owner)
}

// mustReturn reports whether an instance may not keep a workload whose home is another.
func (st *loadState) mustReturn(w, from int) bool {
	overShare := st.Used[from]-st.Weight(w) >= maxShare*st.meanWeight-loads.Rounding
	return overShare || st.Room(from) < -loads.Rounding || st.Instances[from].Behind
}

// mayReturn reports whether the loads are more even with the workload at its home. In a rebalancing, it is
// enough that the home stays near its due. At other times it takes more, so that noise moves nothing.
func (st *loadState) mayReturn(w, from int) bool {
	to, size := st.home[w], st.sizes[w]
	belowOwner := st.Load[from] - minGain*st.mean
	limit := max(belowOwner, (1+minGain)*st.due(to))
	if st.Waits {
		limit = max(belowOwner-loads.StopExcess*st.mean, min(belowOwner, st.due(to)))
	}
	return size == 0 || st.Load[to]+size <= limit
}

// sweep returns the state after one pass over the workloads, heaviest first, in which each may leave an
// overloaded instance. It goes to the lightest instance, if it fits there. A workload that gives its
// instance the given excess even without the lighter ones goes where lighter ones can make way.
func (st *loadState) sweep(excess float64) *loadState {
	next := st.stateOf(st.owner)
	movable := slices.DeleteFunc(slices.Clone(st.heaviestFirst), func(w int) bool { return st.Waits && st.owner[w] == st.at(st.Current, w) })
	fixed := slices.Clone(next.Load) // by instance, without the workloads that the pass has yet to reach
	for _, w := range movable {
		fixed[next.owner[w]] -= st.sizes[w]
	}
	for _, w := range movable {
		to := next.lightestWithRoom(w)
		if from := next.owner[w]; to == None && fixed[from]+st.sizes[w] > (1+excess)*next.due(from) {
			to = next.makesWay(w, fixed)
		}
		if to != None {
			next.move(w, to)
			next.heaviest[to] = max(next.heaviest[to], st.sizes[w])
		}
		fixed[next.owner[w]] += st.sizes[w]
	}
	return st.stateOf(next.owner)
}

// lightestWithRoom returns the instance to which an overloaded owner can give the workload
// without either passing the mean by much, or None.
func (st *loadState) lightestWithRoom(w int) int {
	from, size := st.owner[w], st.sizes[w]
	overloaded := st.Load[from] > (1+loads.StopExcess)*st.due(from)
	if size == 0 || !overloaded || st.Load[from]-size < (1-loads.StartExcess)*st.mean {
		return None
	}
	for _, to := range st.receivers {
		if st.Load[to]+size > (1+loads.StopExcess)*st.mean {
			break
		}
		if st.accepts(to, w) {
			return to
		}
	}
	return None
}

// makesWay returns the instance that can best make way for a workload that does not fit beside
// the fixed load of its owner, or None.
func (st *loadState) makesWay(w int, fixed []float64) int {
	from, size := st.owner[w], st.sizes[w]
	best, least := None, fixed[from]-minGain*st.mean
	for _, to := range st.receivers {
		if fixed[to] >= least || !st.accepts(to, w) {
			continue
		}
		best, least = to, fixed[to]
		if fixed[to]+size <= (1+loads.StopExcess)*max(st.mean, size) {
			break
		}
	}
	return best
}

// improves reports whether st is worth the moves that lead to it: it relieves an instance that
// had the given excess, and is more even as a whole.
func (st *loadState) improves(before *loadState, excess float64) bool {
	relieves := slices.ContainsFunc(st.eligible, func(i int) bool {
		return before.Load[i] > (1+excess)*before.due(i) && st.Load[i] < before.Load[i]-minGain*st.mean
	})
	return relieves && st.unevenness() < before.unevenness()
}

// unevenness returns the Euclidean norm of the loads.
func (st *loadState) unevenness() (norm float64) {
	for _, i := range st.eligible {
		norm = math.Hypot(norm, st.Load[i])
	}
	return norm
}

// due returns the load that an instance has in an even placement.
func (st *loadState) due(i int) float64 { return max(st.mean, st.heaviest[i]) }

// accepts reports whether an instance can be given a workload that another has.
func (st *loadState) accepts(i, w int) bool {
	underShare := st.Used[i] < maxShare*st.meanWeight-loads.Rounding
	return underShare && i != st.owner[w] && st.Fits(w, i) && st.Canonical(st.at(st.Avoid, w)) != i && st.Takes(i, w)
}

// compare orders instances as receivers.
func (st *loadState) compare(x, y int) int {
	return cmp.Or(cmp.Compare(st.Load[x], st.Load[y]), cmp.Compare(st.rank[x], st.rank[y]))
}

func (st *loadState) move(w, to int) {
	st.changeLoad(st.owner[w], func(i int) { st.Remove(w, i) })
	st.changeLoad(to, func(i int) { st.Add(w, i) })
	st.owner[w] = to
}

// changeLoad keeps the receivers sorted while change alters the load of instance i.
func (st *loadState) changeLoad(i int, change func(i int)) {
	at, receives := slices.BinarySearchFunc(st.receivers, i, st.compare)
	change(i)
	if receives {
		st.receivers = slices.Delete(st.receivers, at, at+1)
		at, _ = slices.BinarySearchFunc(st.receivers, i, st.compare)
		st.receivers = slices.Insert(st.receivers, at, i)
	}
}
