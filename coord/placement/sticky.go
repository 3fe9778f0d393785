package placement

import (
	"cmp"
	"math"
	"slices"
)

// Sticky keeps loads even with as few moves as possible. It is the default [Assigner].
//
// An instance keeps its workloads unless it is draining or no longer declares them. Unowned
// workloads go, heaviest first, to the least loaded instance. Only then does any surplus move
// from more loaded to less loaded instances. As a result:
//
//   - Loads differ by at most one workload or, if weights differ, by at most the largest
//     weight or DeadBand. If instances declared different workloads, no chain of moves (equal
//     weights) or single move (different weights) would make loads more even.
//   - When an instance joins n others, at most ⌈W/(n+1)⌉ of W workloads move, all to the new
//     instance. If weights differ widely, a few more moves may be needed to keep loads within
//     the bound.
//   - When an instance leaves or drains, only its own workloads move.
//   - A cordoned instance keeps its workloads and receives no new ones.
//   - A pinned workload goes to its instance regardless of load.
//   - A workload does not go to the instance on which it last failed (Avoid) if another has
//     room at that moment. If it already runs there, it stays.
//   - Capacities are respected as long as all workloads fit. With equal weights a fit is
//     always found if one exists; with different weights this is a packing problem and the
//     search is best effort. Otherwise instances are loaded beyond capacity, since slow work
//     is better than none.
//   - Among equally loaded instances, one in the least loaded zone is preferred, then the one
//     with the least OtherWork, then the newest, which a rolling restart has already replaced.
//     While no workload has had an owner (see [WorkloadInfo]), the oldest is preferred.
//   - An instance with a surplus gives up the workloads that it received last, so a
//     replacement takes over the displaced workloads and the rest stay. With equal weights and
//     interchangeable instances, a rolling restart that starts with the oldest and lets loads
//     even out moves each workload at most twice. With different weights, balance and the
//     bound on moves come first.
//   - Passing the result back as Current changes nothing, and the order of the input does not
//     matter.
//
// Small changes to unequal weights cause no moves. Loads may drift apart up to the bound; once
// they exceed it, the gap is reduced to half the bound.
//
// If workloads have measured loads, Sticky then moves some away from any instance that has a fifth more
// than the mean load, and returns them once that no longer helps. It gives no instance more than 1.5 times
// the mean weight, rounded up to a whole workload. Drains, cordons, pins, capacities and Avoid apply as above.
type Sticky struct {
	// DeadBand widens the allowed load difference when weights differ. It is a fraction of the
	// mean load per instance: 0.1 means a tenth. It applies only if it exceeds the largest
	// weight, as with many light workloads. 0 disables it.
	DeadBand float64
}

// String returns "sticky".
func (Sticky) String() string { return "sticky" }

// Assign implements [Assigner].
func (s Sticky) Assign(p Problem) Assignment {
	home := s.assignByWeight(p.atHome())
	if sizes := p.Loads(); sizes != nil {
		return assignByLoad(p, sizes, home)
	}
	return home
}

func (s Sticky) assignByWeight(p Problem) Assignment {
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

// bound returns the allowed load difference when weights differ.
func (s Sticky) bound(st *placementState) int64 {
	if !(s.DeadBand > 0) || st.numEligible == 0 {
		return st.largest
	}
	return max(st.largest, int64(min(s.DeadBand, 1)*float64(st.total/int64(st.numEligible))))
}

// keep leaves every workload on its owner if it may stay there, and returns the others,
// heaviest first. Among equal weights the most recently moved come first, so they reach the
// emptiest and newest instances, where they are likely to stay.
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
		default: // cordoned: the workload stays and takes no part in balancing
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
	// Only the instance on which it last failed has room, or none does. In the latter case
	// other workloads may have to move later.
	if i := st.p.at(st.p.Avoid, w.index); i != None && st.p.Takes(i, w.index) {
		if to := st.instanceOf[i]; st.instances[to].eligible && st.instances[to].room() >= w.weight {
			st.put(k, to)
			return
		}
	}
	if to := st.roomiest(row); to >= 0 {
		st.put(k, to)
	}
}

// unload moves workloads off instances that are over capacity, as far as others have room. It
// requires equal weights.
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

// level makes loads differ by at most one where possible. It requires equal weights: a chain
// of moves then changes the load only at its two ends, and if no chain helps, no assignment is
// more even.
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
				// No chain from an instance that the search has reached can help either.
				for s := range st.in(st.search.seen) {
					stuck[s] = true
				}
				continue
			}
			st.applyChain(end)
			moved = true
		}
	}
}

// shed is unload for different weights. It returns the number of moves.
func (st *placementState) shed() (moves int) {
	for s := range st.instances {
		for st.instances[s].eligible && st.instances[s].room() < 0 && st.movesLeft > 0 && st.relieve(int32(s)) {
			st.movesLeft--
			moves++
		}
	}
	return moves
}

// relieve moves one workload off an instance that is over capacity. Of the workloads that fit
// elsewhere, it picks the lightest that removes the excess or, failing that, the heaviest.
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

// settle is level for different weights. It acts when loads differ by more than bound, or one
// instance is idle while another has two workloads. It reduces the difference to half the
// bound, or only to the bound if half would take more moves than the mean number of workloads
// per instance.
func (st *placementState) settle(bound int64) {
	st.movesLeft = 10*len(st.workloads) + 1000 // guarantees termination for any input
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

// even moves workloads from the most to the least loaded instance while their loads differ by
// more than limit. It makes no more than most moves and returns their number.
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

// maxSubstitutes is the number of workloads per bucket that substitute compares. A larger
// bucket is sampled evenly, so that a plan does not take quadratic time.
const maxSubstitutes = 64

// substitute returns the workload to move instead of k, which may be k itself: the latest
// arrival on k's instance that has a suitable weight. The workload must be heavy enough for
// the receiver to approach the mean load with no more than its share of the workloads, and
// light enough to leave both instances within the bound.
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

// share returns the mean number of workloads per eligible instance, rounded up.
func (st *placementState) share() int {
	if st.numEligible == 0 {
		return 0
	}
	return (len(st.workloads) + st.numEligible - 1) / st.numEligible
}

// fill gives one workload to each idle instance, taken from an instance that has at least two.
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

// nextFineMove returns the next move once loads are within the bound. It avoids overshooting
// the mean, so that no workload has to move back.
func (st *placementState) nextFineMove(from int32, limit int64) (k, to int32) {
	return st.step(from, limit, st.withinMean)
}

// nextCoarseMove returns the next move towards the bound, aiming for as few moves as possible.
// If the main outlier is an underloaded instance rather than an overloaded one, it picks the
// heaviest workload that any instance can spare.
func (st *placementState) nextCoarseMove(from int32, bound int64) (k, to int32) {
	top, mean := st.instances[from].load, st.total/int64(st.numEligible)
	to = st.lightest(st.eligible, 1)
	if to < 0 || top-st.instances[to].load <= bound || mean-st.instances[to].load <= top-mean {
		return st.step(from, bound, st.halfGap)
	}
	k = -1
	for s := range st.instances {
		f, t := &st.instances[s], &st.instances[to]
		spare := max(bound-(top-f.load), f.load-mean+bound/2) // the giver must not end up underloaded, now or later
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

// step returns the move off the given instance that evens loads the most. The target is the
// lightest instance that can take one of its workloads and whose load is lower by more than
// limit.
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

// halfGap returns the most weight that can move without reversing the difference. No workload
// is heavier than the bound, so the most loaded instance can give that much without becoming
// underloaded.
func (st *placementState) halfGap(from, to *instanceLoad) int64 { return (from.load - to.load) / 2 }

// withinMean returns the most weight that can move without either instance crossing the mean
// load.
func (st *placementState) withinMean(from, to *instanceLoad) int64 {
	mean := st.total / int64(st.numEligible)
	return min(from.load-mean, mean-to.load)
}

// pick chooses the workload to move between two instances: the heaviest up to the given size
// or, failing that, the lightest that makes their loads more even. It returns -1 if there is
// none.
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
