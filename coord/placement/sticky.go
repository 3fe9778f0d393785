package placement

import (
	"cmp"
	"math"
	"slices"
)

// Sticky moves as little as keeps the load even. It is the default.
//
// What an instance has, it keeps, unless it drains or no longer declares it.
// What has no owner goes, the heaviest first, to the instance with the least
// load. Only then, and only the surplus, moves from those with much to those
// with little. So:
//
//   - Loads differ by at most one workload; where weights differ, by at most the
//     largest weight, or DeadBand. Where instances declared different
//     workloads, no chain of moves would make loads of equal weights more even,
//     and no single move those of different weights.
//   - An instance that joins n others makes at most ⌈W/(n+1)⌉ of W workloads
//     move, all of them to it. (Where weights differ very much, a few more may
//     be needed to keep the bound.)
//   - An instance that leaves or drains moves what it had and nothing else.
//   - A cordoned instance gets nothing, and keeps what it has.
//   - A pinned workload is where it is pinned to, whatever that does to the load.
//   - A workload does not go to where it failed last (Avoid) if another instance
//     has room for it at that moment. Where it runs now, it stays.
//   - Capacities hold as long as there is room for all: always found where
//     weights are equal, looked for where they are not (that is a packing
//     problem). Beyond that, load is shared out over capacity, since work that
//     runs slowly beats work that does not.
//   - Among instances with the same load, one of the zone with the least comes
//     first, then the newest: a rolling restart has replaced it already. While
//     no workload has had an owner (see [WorkloadInfo]), it is the oldest.
//   - An instance with a surplus gives up the workloads that it received last.
//     A replacement thus takes over what was displaced, and the rest stays. With
//     equal weights and interchangeable instances, a rolling restart that begins
//     with the oldest and lets loads even out moves a workload twice at most.
//     With different weights, balance and the bound on moves come first.
//   - The answer, given again as Current, changes nothing more, and the order of
//     the input means nothing.
//
// While different weights change a little, nothing moves: loads may drift apart
// by as much as the bound, and are brought to half of it once they exceed it.
type Sticky struct {
	// DeadBand widens the bound where weights differ: a part of the mean load
	// of an instance, 0.1 being a tenth. It counts where it is more than the
	// largest weight, as with many light workloads whose weights are measured.
	// 0 means none.
	DeadBand float64
}

// String returns "sticky".
func (Sticky) String() string { return "sticky" }

// Assign implements [Assigner].
func (s Sticky) Assign(p Problem) Assignment {
	st := newPlacementState(p)
	unplaced := st.keep()
	for _, k := range unplaced {
		st.place(k)
	}
	if st.uniform {
		st.unload()
		st.level()
	} else {
		st.settle(s.bound(st))
	}
	return st.assignment()
}

// bound is by how much loads may differ where weights do.
func (s Sticky) bound(st *placementState) int64 {
	if !(s.DeadBand > 0) || st.numEligible == 0 {
		return st.largest
	}
	return max(st.largest, int64(min(s.DeadBand, 1)*float64(st.total/int64(st.numEligible))))
}

// keep leaves every workload where it may stay, and returns the others, the
// heaviest first. Among equals, those that moved last come first: the first
// picks are the emptiest and newest instances, where they are likely to stay.
func (st *placementState) keep() (unplaced []int32) {
	for k := range st.workloads {
		w := st.workloads[k].index
		if i := st.p.pin(w); i != None {
			st.add(int32(k), st.instanceOf[i])
			continue
		}
		st.workloads[k].class = st.classOf(w)
		i := st.p.at(st.p.Current, w)
		switch {
		case i == None || !st.p.Takes(i, w):
			unplaced = append(unplaced, int32(k))
		case st.instances[st.instanceOf[i]].eligible:
			st.put(int32(k), st.instanceOf[i])
		default: // cordoned: it stays, and nobody else gets the instance's share
			st.add(int32(k), st.instanceOf[i])
		}
	}
	if !st.uniform || st.started {
		slices.SortFunc(unplaced, func(x, y int32) int {
			v, w := &st.workloads[x], &st.workloads[y]
			return cmp.Or(cmp.Compare(w.weight, v.weight), cmp.Compare(w.moved, v.moved), cmp.Compare(x, y))
		})
	}
	return unplaced
}

// place finds an owner for a workload that has none.
func (st *placementState) place(k int32) {
	w := &st.workloads[k]
	w.moved = movedNow
	row := st.row(w.class)
	if to := st.lightest(row, w.weight); to >= 0 {
		st.put(k, to)
		return
	}
	if st.uniform {
		if end := st.findChain(row, math.MaxInt64); end >= 0 {
			st.put(k, st.applyChain(end))
			return
		}
	}
	// There is room only where it failed last, or nowhere yet: others may have to go.
	if i := st.p.at(st.p.Avoid, w.index); i != None && st.p.Takes(i, w.index) {
		if to := st.instanceOf[i]; st.instances[to].eligible && st.instances[to].room() >= w.weight {
			st.put(k, to)
			return
		}
	}
	to := int32(-1)
	for s := range st.in(row) {
		if to < 0 || st.instances[s].room() > st.instances[to].room() {
			to = s
		}
	}
	if to >= 0 {
		st.put(k, to)
	}
}

// unload makes instances that have more than their capacity give away what
// others have room for. Weights are equal.
func (st *placementState) unload() {
	for s := range st.instances {
		for st.instances[s].eligible && st.instances[s].room() < 0 {
			end := st.findChain(st.only(int32(s)), math.MaxInt64)
			if end < 0 {
				break
			}
			st.applyChain(end)
		}
	}
}

// level makes loads differ by at most one where that can be done. Weights are
// equal, so a chain of moves changes the load of its two ends only, and when no
// chain helps, no other assignment is more even.
func (st *placementState) level() {
	stuck := make([]bool, len(st.instances))
	for moved := true; moved; {
		moved = false
		clear(stuck)
		for {
			from := st.heaviest(stuck)
			if from < 0 {
				break
			}
			if to := st.lightest(st.eligible, 1); to < 0 || st.instances[from].load-st.instances[to].load <= 1 {
				break
			}
			end := st.findChain(st.only(from), st.instances[from].load-2)
			if end < 0 {
				stuck[from] = true
				continue
			}
			st.applyChain(end)
			moved = true
		}
	}
}

// shed is unload for different weights. It returns how many it moved.
func (st *placementState) shed() (moves int) {
	for s := range st.instances {
		for st.instances[s].eligible && st.instances[s].room() < 0 && st.movesLeft > 0 && st.relieve(int32(s)) {
			st.movesLeft--
			moves++
		}
	}
	return moves
}

// relieve moves one workload off a desk that has too much: the lightest that is
// enough, else the heaviest, of those that there is room for.
func (st *placementState) relieve(instance int32) bool {
	over := -st.instances[instance].room()
	enough, less := int32(-1), int32(-1)
	for n := range st.instances[instance].buckets {
		bucket := &st.instances[instance].buckets[n]
		room := st.maxRoom(st.row(bucket.class), instance)
		if at := st.searchWeight(bucket, over); at < len(bucket.workloads) && st.workloads[bucket.workloads[at]].weight <= room && (enough < 0 || st.heavier(enough, bucket.workloads[at])) {
			enough = bucket.workloads[at]
		}
		if at := st.searchWeight(bucket, room+1); at > 0 && (less < 0 || st.heavier(bucket.workloads[at-1], less)) {
			less = bucket.workloads[at-1]
		}
	}
	k := enough
	if k < 0 {
		k = less
	}
	if k < 0 {
		return false
	}
	st.move(k, st.lightest(st.row(st.workloads[k].class), st.workloads[k].weight))
	return true
}

// settle is level for different weights: when loads differ by more than the
// bound, or somebody has nothing while another has two, it moves until they
// differ by half of it, or by the bound where that takes more moves than an
// instance has workloads on average.
func (st *placementState) settle(bound int64) {
	st.movesLeft = 10*len(st.workloads) + 1000 // no input, however odd, keeps it busy
	moves := 0
	for {
		n := st.shed() + st.even(bound, math.MaxInt, st.nextCoarseMove) + st.fill()
		if n == 0 {
			return
		}
		moves += n
		moves += st.even(bound/2, st.share()-moves, st.nextFineMove)
	}
}

// even moves one workload after the other from the most to the least loaded
// while they differ by more than limit, at most so many, and returns how many.
func (st *placementState) even(limit int64, most int, next func(from int32, limit int64) (k, to int32)) (moves int) {
	stuck := make([]bool, len(st.instances))
	for moved := true; moved; {
		moved = false
		clear(stuck)
		for {
			if moves >= most || st.movesLeft <= 0 {
				return moves
			}
			from := st.heaviest(stuck)
			if from < 0 {
				break
			}
			k, to := next(from, limit)
			if k < 0 {
				stuck[from] = true
				continue
			}
			st.move(st.substitute(k, to), to)
			st.movesLeft--
			moves++
			moved = true
		}
	}
	return moves
}

// maxSubstitutes is how many workloads of a shelf substitute compares. A longer
// shelf is sampled evenly, so that a plan does not take quadratic time.
const maxSubstitutes = 64

// substitute returns the workload to move instead of k, which may be k: the one
// that arrived last at k's desk, of those with a suitable weight. It must be
// heavy enough for the receiver to get near the mean load with no more than its
// share of the workloads, and light enough to leave both desks within the bound.
func (st *placementState) substitute(k, to int32) int32 {
	if !st.started {
		return k
	}
	f, t := &st.instances[st.workloads[k].owner], &st.instances[to]
	mean, weight := st.total/int64(st.numEligible), st.workloads[k].weight
	lack := max(mean-t.load, f.load-mean) - st.largest/4
	least := min(weight, lack/int64(max(1, st.share()-t.count)))
	most := max(weight, min(f.load-t.load-1, t.room(), st.withinMean(f, t)+st.largest/2))
	for i := range f.buckets {
		bucket := &f.buckets[i]
		if !has(st.row(bucket.class), to) {
			continue
		}
		suitable := bucket.workloads[st.searchWeight(bucket, least):st.searchWeight(bucket, most+1)]
		for n := 0; n < len(suitable); n += 1 + len(suitable)/maxSubstitutes {
			if c := suitable[n]; st.workloads[c].moved > st.workloads[k].moved {
				k = c
			}
		}
	}
	return k
}

// share is how many workloads an instance has on average, rounded up.
func (st *placementState) share() int {
	if st.numEligible == 0 {
		return 0
	}
	return (len(st.workloads) + st.numEligible - 1) / st.numEligible
}

// fill gives one workload to each instance that has none, where another has two.
func (st *placementState) fill() (moves int) {
	for s := range st.instances {
		if !st.instances[s].eligible || st.instances[s].count > 0 || st.movesLeft <= 0 {
			continue
		}
		stuck := make([]bool, len(st.instances))
		for from := st.heaviest(stuck); from >= 0; from = st.heaviest(stuck) {
			if st.instances[from].count > 1 {
				if k := st.pick(from, int32(s), st.halfGap); k >= 0 {
					st.move(k, int32(s))
					st.movesLeft--
					moves++
					break
				}
			}
			stuck[from] = true
		}
	}
	return moves
}

// nextFineMove is the next move beyond the bound: what moved has not to move back.
func (st *placementState) nextFineMove(from int32, limit int64) (k, to int32) {
	return st.step(from, limit, st.withinMean)
}

// nextCoarseMove is the next move to get within the bound, which as few as possible
// shall do. Where one has much too little, rather than one much too much,
// the heaviest workload that anybody can spare makes the fewest.
func (st *placementState) nextCoarseMove(from int32, bound int64) (k, to int32) {
	top, mean := st.instances[from].load, st.total/int64(st.numEligible)
	to = st.lightest(st.eligible, 1)
	if to < 0 || top-st.instances[to].load <= bound || mean-st.instances[to].load <= top-mean {
		return st.step(from, bound, st.halfGap)
	}
	k = -1
	for s := range st.instances {
		f, t := &st.instances[s], &st.instances[to]
		spare := max(bound-(top-f.load), f.load-mean+bound/2) // it won't have too little itself, now or in the end
		fits := min(st.halfGap(f, t), t.room(), spare)
		for i := range f.buckets {
			bucket := &f.buckets[i]
			n := st.searchWeight(bucket, fits+1)
			if n == 0 || !has(st.row(bucket.class), to) {
				continue
			}
			c := bucket.workloads[n-1]
			if k < 0 || st.workloads[c].weight > st.workloads[k].weight || st.workloads[c].weight == st.workloads[k].weight && st.less(st.workloads[k].owner, int32(s)) {
				k = c
			}
		}
	}
	if k < 0 {
		return st.step(from, bound, st.halfGap)
	}
	return k, to
}

// step finds the move from the desk that evens out most: to the lightest that
// can have one of its workloads, and differs by more than limit.
func (st *placementState) step(from int32, limit int64, size func(from, to *instanceLoad) int64) (k, to int32) {
	if t := st.lightest(st.eligible, 0); t < 0 || st.instances[from].load-st.instances[t].load <= limit {
		return -1, -1
	} else if k := st.pick(from, t, size); k >= 0 {
		return k, t
	}
	for _, t := range st.byLoad() {
		if st.instances[from].load-st.instances[t].load <= limit {
			break
		}
		if k := st.pick(from, t, size); k >= 0 {
			return k, t
		}
	}
	return -1, -1
}

// halfGap is the most that can move without turning the difference round. As no
// workload is heavier than the bound, the most loaded can give it without
// having too little then.
func (st *placementState) halfGap(from, to *instanceLoad) int64 { return (from.load - to.load) / 2 }

// withinMean is the most that can move and leave both on their side of the mean.
func (st *placementState) withinMean(from, to *instanceLoad) int64 {
	mean := st.total / int64(st.numEligible)
	return min(from.load-mean, mean-to.load)
}

// pick chooses which workload goes from one to the other, -1 when none can or
// should: the heaviest of up to that size, else the lightest that leaves the two
// more even than before.
func (st *placementState) pick(from, to int32, size func(from, to *instanceLoad) int64) int32 {
	f, t := &st.instances[from], &st.instances[to]
	fits := min(size(f, t), t.room())
	most := min(f.load-t.load-1, t.room())
	best, light := int32(-1), int32(-1)
	for i := range f.buckets {
		bucket := &f.buckets[i]
		if !has(st.row(bucket.class), to) {
			continue
		}
		if n := st.searchWeight(bucket, fits+1); n > 0 && (best < 0 || st.heavier(bucket.workloads[n-1], best)) {
			best = bucket.workloads[n-1]
		}
		if k := bucket.workloads[0]; st.workloads[k].weight <= most && (light < 0 || st.heavier(light, k)) {
			light = k
		}
	}
	if best >= 0 {
		return best
	}
	return light
}
