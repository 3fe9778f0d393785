package placement

import (
	"cmp"
	"slices"

	"github.com/miwnode/miwnode/coord/internal/loads"
)

// This file is Sticky for measured loads. Declared weights only fill the capacities.

const (
	// Two instances whose loads differ by more than startGap start a rebalancing, which continues
	// until all are within stopGap. Both are fractions of the fair share.
	startGap = 0.25
	stopGap  = 0.08
	// idleLoad is the least load of a workload, as a fraction of an unmeasured one's. It keeps idle
	// workloads spread.
	idleLoad = 0.1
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
		if sizes[w] = min(p.weight(w)/weight, 1e100) * load; in.Measured {
			sizes[w] = max(in.Load, idleLoad*sizes[w])
		}
	}
	return sizes
}

// loadState is the working state of Sticky for measured loads.
type loadState struct {
	*loads.Table
	p        Problem
	owner    Assignment
	movable  [][]int // the workloads of each instance that may move, lightest first
	eligible []int   // instances; see sortByLoad
	rank     []int   // by instance; among equal loads, the lowest rank receives first
	share    float64
}

func assignByLoad(p Problem, sizes []float64) Assignment {
	st := &loadState{
		Table: newTable(p, sizes, nil), p: p, owner: fillNone(make(Assignment, len(sizes))),
		movable: make([][]int, len(p.Instances)), rank: make([]int, len(p.Instances)),
	}
	st.eligible = slices.DeleteFunc(p.JoinOrder(), func(i int) bool { return !p.Instances[i].Eligible || p.Instances[i].Draining })
	for n, i := range st.eligible {
		st.rank[i] = -n // the newest, which a rolling restart has already replaced
	}
	lightestFirst := p.KeyOrder()
	slices.SortStableFunc(lightestFirst, func(x, y int) int { return cmp.Compare(sizes[x], sizes[y]) })
	unowned := st.keep(lightestFirst)
	if len(st.eligible) == 0 {
		return st.owner
	}
	st.share = st.fairShare(lightestFirst)
	st.place(unowned)
	for _, i := range slices.Clone(st.eligible) {
		for st.Room(i) < -loads.Rounding && st.relieve(i) {
		}
	}
	if p.Joined {
		st.refill(lightestFirst)
	}
	if st.step(startGap) {
		st.even()
	}
	// A displacement makes the loads worse at first. It stays only if the steps after it make up for that.
	for {
		before, squares := slices.Clone(st.owner), st.squares()
		if !st.displace() {
			return before
		}
		if st.even(); st.squares() >= squares {
			return before
		}
	}
}

// even makes steps until the loads are within stopGap, as far as possible.
func (st *loadState) even() {
	for st.step(stopGap) {
	}
}

// squares measures how uneven the loads are. Every step lowers it.
func (st *loadState) squares() (sum float64) {
	for _, load := range st.Load {
		sum += (load / st.share) * (load / st.share)
	}
	return sum
}

// keep leaves every workload on its owner if it may stay there, and returns the others.
func (st *loadState) keep(lightestFirst []int) (unowned []int) {
	for _, w := range lightestFirst {
		if i := st.p.pin(w); i != None {
			st.fix(w, st.Canonical(i))
		} else if i := st.p.at(st.p.Current, w); i != None && st.p.Takes(i, w) {
			st.put(w, st.Canonical(i))
		} else {
			unowned = append(unowned, w)
		}
	}
	return unowned
}

// fairShare returns the load that each eligible instance would ideally have.
func (st *loadState) fairShare(lightestFirst []int) float64 {
	shared := slices.DeleteFunc(slices.Clone(lightestFirst), func(w int) bool {
		return st.owner[w] != None && !st.p.Instances[st.owner[w]].Eligible
	})
	return st.FairShare(shared, len(st.eligible))
}

// place gives each workload to the least loaded instance that accepts it. The heavy ones come first.
// Of the light ones, those that moved last come first, so they reach the emptiest and newest instances,
// where they are likely to stay.
func (st *loadState) place(lightestFirst []int) {
	heavy := func(w int) float64 { return max(st.Size(w), stopGap*st.share) }
	slices.SortStableFunc(lightestFirst, func(x, y int) int {
		return cmp.Or(cmp.Compare(heavy(x), heavy(y)), cmp.Compare(st.p.Workloads[x].MovedRevision, st.p.Workloads[y].MovedRevision))
	})
	for _, w := range slices.Backward(lightestFirst) {
		st.sortByLoad()
		for _, suits := range [...]func(i, w int) bool{st.accepts, st.hasRoom, st.p.Takes} {
			if at := slices.IndexFunc(st.eligible, func(i int) bool { return suits(i, w) }); at >= 0 {
				st.put(w, st.eligible[at])
				break
			}
		}
	}
}

// relieve moves one workload off an instance that is over capacity, and reports whether it could.
func (st *loadState) relieve(from int) bool {
	st.sortByLoad()
	for _, to := range st.eligible {
		if at := slices.IndexFunc(st.movable[from], func(w int) bool { return st.accepts(to, w) }); at >= 0 {
			st.put(st.take(from, at), to)
			return true
		}
	}
	return false
}

// refill gives the newest instance the workloads that moved last before it joined, as far as their
// owners can spare them. A replacement thus takes over what its predecessor had, and the rest stays.
func (st *loadState) refill(lightestFirst []int) {
	to := slices.MinFunc(st.eligible, func(x, y int) int { return cmp.Compare(st.rank[x], st.rank[y]) })
	moved := func(w int) uint64 { return st.p.Workloads[w].MovedRevision }
	latestLast := slices.Clone(lightestFirst)
	slices.SortStableFunc(latestLast, func(x, y int) int { return cmp.Compare(moved(x), moved(y)) })
	slack := startGap / 2 * st.share
	for _, w := range slices.Backward(latestLast) {
		from, size := st.owner[w], st.Size(w)
		if from == None || from == to || !st.p.Instances[from].Eligible || moved(w) > st.p.Instances[to].JoinedRevision {
			continue
		}
		spare := st.Load[from]-size >= st.share-slack
		fits := st.Load[to] < st.share && st.Load[to]+size <= max(st.share, size)+slack
		if spare && fits && st.accepts(to, w) {
			if at := slices.Index(st.movable[from], w); at >= 0 {
				st.put(st.take(from, at), to)
			}
		}
	}
}

// step makes one move between two instances whose loads differ by more than the limit, and reports
// whether there is one. It tries the busiest giver and the idlest receiver first.
func (st *loadState) step(limit float64) bool {
	st.sortByLoad()
	for _, from := range slices.Backward(st.eligible) {
		for _, to := range st.eligible {
			gap := st.Load[from] - st.Load[to]
			if gap <= limit*st.share {
				break
			}
			if at := st.pick(from, to, gap, limit); at >= 0 {
				st.put(st.take(from, at), to)
				return true
			}
		}
	}
	return false
}

// pick returns the position of the workload that is nearest to half the gap, or -1. The receiver must
// stay below the giver's former load by half the limit, so that noise cannot reverse the move.
func (st *loadState) pick(from, to int, gap, limit float64) int {
	best, bestGain := -1, st.share*1e-9 // less could be lost in rounding
	for at := st.upTo(from, gap-limit*st.share/2) - 1; at >= 0; at-- {
		w := st.movable[from][at]
		gain := min(st.Size(w), gap-st.Size(w))
		if gain <= bestGain && st.Size(w) <= gap/2 {
			break
		}
		if gain > bestGain && st.accepts(to, w) {
			best, bestGain = at, gain
		}
	}
	return best
}

// displace separates heavy workloads that share an instance because no other has room for one. It
// moves one to an instance that can shed enough light workloads, which later steps do. Failing that,
// it swaps one for a lighter one.
func (st *loadState) displace() bool {
	st.sortByLoad()
	for _, from := range slices.Backward(st.eligible) {
		if st.Load[from] <= (1+startGap)*st.share {
			break
		}
		if len(st.movable[from]) == 0 || st.Size(st.movable[from][0]) <= startGap*st.share {
			continue
		}
		w := st.movable[from][0]
		best, least := None, st.Load[from]-startGap*st.share-st.Size(w)
		for _, to := range st.eligible {
			if rest := st.loadAfterShedding(to, st.Size(w)/2); rest < least && st.accepts(to, w) {
				best, least = to, rest
			}
		}
		if best != None {
			st.fix(st.take(from, 0), best)
			return true
		}
		if st.swap(from) {
			return true
		}
	}
	return false
}

// swap exchanges a workload of an instance for a lighter one, if that clearly lowers the higher load.
func (st *loadState) swap(from int) bool {
	bestGain, best := stopGap/2*st.share, struct{ at, to, other int }{to: None}
	for at, w := range st.movable[from] {
		for _, to := range st.eligible {
			for other, v := range st.movable[to][:st.upTo(to, st.Size(w))] {
				shift := st.Size(w) - st.Size(v)
				if gain := min(shift, st.Load[from]-st.Load[to]-shift); gain > bestGain && st.accepts(to, w) && st.accepts(from, v) {
					bestGain, best.at, best.to, best.other = gain, at, to, other
				}
			}
		}
	}
	if best.to == None {
		return false
	}
	w, v := st.take(from, best.at), st.take(best.to, best.other)
	st.put(w, best.to)
	st.put(v, from)
	return true
}

// loadAfterShedding returns the load of an instance without those of its workloads that have at most
// the given size and that another instance accepts.
func (st *loadState) loadAfterShedding(i int, size float64) float64 {
	rest := st.Load[i]
	for _, w := range st.movable[i][:st.upTo(i, size)] {
		if slices.ContainsFunc(st.eligible, func(to int) bool { return to != i && st.accepts(to, w) }) {
			rest -= st.Size(w)
		}
	}
	return rest
}

// sortByLoad orders the eligible instances as receivers.
func (st *loadState) sortByLoad() {
	slices.SortStableFunc(st.eligible, func(x, y int) int {
		return cmp.Or(cmp.Compare(st.Load[x], st.Load[y]), cmp.Compare(st.rank[x], st.rank[y]))
	})
}

func (st *loadState) hasRoom(i, w int) bool { return st.Fits(w, i) && st.p.Takes(i, w) }

// accepts reports whether an instance has room for a workload that has not just failed there.
func (st *loadState) accepts(i, w int) bool {
	return st.Canonical(st.p.at(st.p.Avoid, w)) != i && st.hasRoom(i, w)
}

// fix assigns a workload to an instance without making it movable.
func (st *loadState) fix(w, i int) {
	st.owner[w] = i
	st.Add(w, i)
}

func (st *loadState) put(w, i int) {
	st.fix(w, i)
	st.movable[i] = slices.Insert(st.movable[i], st.upTo(i, st.Size(w)), w)
}

// take removes the movable workload at a position from an instance, and returns it.
func (st *loadState) take(i, at int) (w int) {
	w = st.movable[i][at]
	st.movable[i] = slices.Delete(st.movable[i], at, at+1)
	st.Remove(w, i)
	return w
}

// upTo returns how many of the instance's movable workloads have at most the given size.
func (st *loadState) upTo(i int, size float64) int {
	n, _ := slices.BinarySearchFunc(st.movable[i], size, func(w int, size float64) int { return cmp.Or(cmp.Compare(st.Size(w), size), -1) })
	return n
}
