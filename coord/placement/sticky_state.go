package placement

import (
	"cmp"
	"iter"
	"math"
	"math/bits"
	"slices"
)

// placementState is a Problem made ready for Sticky: instances in join order (desks),
// workloads in key order, weights as integers, and workloads that may go to the
// same instances put into one class, so that nothing is asked twice.
type placementState struct {
	p          Problem
	instances  []instanceLoad
	instanceOf []int32 // by index of the instance
	workloads  []workloadState
	rows       []uint64 // class c may move to the desks of rows[c*words:]
	words      int
	classes    map[string]int32 // by row
	eligible   []uint64         // the row of all that take something
	scratch    []uint64
	key        []byte
	search     search

	uniform     bool  // all weights are equal, and counted as 1
	started     bool  // some workload has had an owner
	largest     int64 // weight
	total       int64 // load of those that take something
	numEligible int   // how many those are
	movesLeft   int   // moves until settle gives up
	zones       []int64
}

// instanceLoad is an instance.
type instanceLoad struct {
	index    int // index in the problem
	zone     int
	eligible bool // what it does not have
	load     int64
	capacity int64
	count    int           // workloads
	buckets  []classBucket // those that may move, by class
}

// classBucket holds the workloads of a class that a desk has; where weights differ the
// lightest come first.
type classBucket struct {
	class     int32
	sorted    bool // by work.moved; only where weights are equal
	workloads []int32
}

// workloadState is a workload.
type workloadState struct {
	index  int    // in the problem
	weight int64  // in units of the board
	moved  uint64 // MovedRevision, or movedNow
	class  int32
	owner  int32 // -1: none
}

// movedNow is work.moved for a workload that this assignment already moves.
// Sending it somewhere else instead costs no further move.
const movedNow = math.MaxUint64

func (s *instanceLoad) room() int64 { return s.capacity - s.load }

func newPlacementState(p Problem) *placementState {
	st := &placementState{p: p, instanceOf: make([]int32, len(p.Instances)), classes: make(map[string]int32)}
	order := p.JoinOrder()
	st.instances = make([]instanceLoad, len(order))
	st.words = (len(order) + 63) / 64
	st.eligible, st.scratch = make([]uint64, st.words), make([]uint64, st.words)
	st.key = make([]byte, 0, 8*st.words)
	st.search.init(len(order), st.words)
	unit := st.initWorkloads()

	ids, zones := make(map[string]int32, len(order)), make(map[string]int)
	for s, i := range order {
		in := &p.Instances[i]
		zone, known := zones[in.Zone]
		if !known {
			zone = len(zones)
			zones[in.Zone] = zone
		}
		ids[in.ID] = int32(s)
		st.instances[s] = instanceLoad{index: i, zone: zone, eligible: in.Eligible && !in.Draining, capacity: unit.floor(in.Capacity, len(p.Workloads))}
		if st.instances[s].eligible {
			st.eligible[s/64] |= 1 << (s % 64)
			st.numEligible++
		}
	}
	st.zones = make([]int64, len(zones))
	for i := range p.Instances {
		st.instanceOf[i] = ids[p.Instances[i].ID]
	}
	return st
}

// unit turns weights into integers: they add up alike in any order, and a
// difference of zero is one. A weight of 40 binary digits or fewer stays exact.
type unit struct {
	shift  int     // weights are multiplied by 2^shift,
	single float64 // or, when all are this, counted
}

const unbounded = math.MaxInt64 / 4

func (u unit) of(weight float64) int64 {
	if u.single > 0 {
		return 1
	}
	return max(1, int64(math.RoundToEven(math.Ldexp(weight, u.shift))))
}

// floor is a capacity in units. Rounding must not keep out a workload that
// fills it to the last bit.
func (u unit) floor(capacity float64, workloads int) int64 {
	if !(capacity > 0) {
		return unbounded
	}
	if u.single > 0 {
		return int64(math.Floor(min(capacity/u.single+1e-9, unbounded)))
	}
	return int64(min(math.Ldexp(capacity, u.shift)+float64(workloads), unbounded))
}

// initWorkloads fills in the workloads.
func (st *placementState) initWorkloads() (u unit) {
	st.workloads = make([]workloadState, len(st.p.Workloads))
	least, most := math.Inf(1), 0.0
	for w := range st.p.Workloads {
		least, most = min(least, st.p.weight(w)), max(most, st.p.weight(w))
	}
	st.uniform = !(least < most)
	if st.uniform {
		u.single = max(most, math.SmallestNonzeroFloat64)
	} else {
		_, exponent := math.Frexp(most)
		u.shift = 40 - exponent
	}
	for k, w := range st.p.KeyOrder() {
		st.workloads[k] = workloadState{index: w, weight: u.of(st.p.weight(w)), moved: st.p.Workloads[w].MovedRevision, owner: -1}
		st.started = st.started || st.workloads[k].moved > 0
		st.largest = max(st.largest, st.workloads[k].weight)
	}
	return u
}

// classOf finds the class of a workload by the instances it may be given to:
// those that can run it, but for the one where it failed last, unless that is
// the only one.
func (st *placementState) classOf(workload int) int32 {
	row := st.scratch
	copy(row, st.eligible)
	if can := st.p.Can; can != nil {
		for s := range st.in(st.eligible) {
			if !can(st.instances[s].index, workload) {
				row[s/64] &^= 1 << (s % 64)
			}
		}
	}
	if i := st.p.at(st.p.Avoid, workload); i != None {
		if s := st.instanceOf[i]; has(row, s) {
			row[s/64] &^= 1 << (s % 64)
			if !slices.ContainsFunc(row, func(x uint64) bool { return x != 0 }) {
				row[s/64] |= 1 << (s % 64)
			}
		}
	}
	if n := len(st.rows); n > 0 && slices.Equal(st.rows[n-st.words:], row) { // most are as the one before
		return int32(n/st.words) - 1
	}
	st.key = st.key[:0]
	for _, x := range row {
		st.key = append(st.key, byte(x), byte(x>>8), byte(x>>16), byte(x>>24), byte(x>>32), byte(x>>40), byte(x>>48), byte(x>>56))
	}
	class, known := st.classes[string(st.key)]
	if !known {
		class = int32(len(st.classes))
		st.classes[string(st.key)] = class
		st.rows = append(st.rows, row...)
	}
	return class
}

func (st *placementState) row(class int32) []uint64 {
	return st.rows[int(class)*st.words : (int(class)+1)*st.words]
}

func has(row []uint64, instance int32) bool { return row[instance/64]>>(instance%64)&1 != 0 }

// only is the row of one desk, until it is called again.
func (st *placementState) only(s int32) []uint64 {
	clear(st.scratch)
	st.scratch[s/64] = 1 << (s % 64)
	return st.scratch
}

// in yields the desks of the row, in join order.
func (st *placementState) in(row []uint64) iter.Seq[int32] {
	return func(yield func(int32) bool) {
		for n, x := range row {
			for ; x != 0; x &= x - 1 {
				if !yield(int32(64*n + bits.TrailingZeros64(x))) {
					return
				}
			}
		}
	}
}

// add counts a workload to a desk, which it does not leave again.
func (st *placementState) add(k, s int32) {
	w, to := &st.workloads[k], &st.instances[s]
	w.owner = s
	to.count++
	to.load += w.weight
	st.zones[to.zone] += w.weight
	if to.eligible {
		st.total += w.weight
	}
}

// put gives a workload to a desk, which it may leave again.
func (st *placementState) put(k, s int32) {
	st.add(k, s)
	to, class := &st.instances[s], st.workloads[k].class
	n, found := slices.BinarySearchFunc(to.buckets, class, func(bucket classBucket, c int32) int { return cmp.Compare(bucket.class, c) })
	if !found {
		to.buckets = slices.Insert(to.buckets, n, classBucket{class: class, workloads: make([]int32, 0, len(st.workloads)/len(st.instances)/len(st.classes)+2)})
	}
	bucket := &to.buckets[n]
	at := len(bucket.workloads)
	if !st.uniform {
		at, _ = slices.BinarySearchFunc(bucket.workloads, k, func(x, y int32) int {
			return cmp.Or(cmp.Compare(st.workloads[x].weight, st.workloads[y].weight), cmp.Compare(x, y))
		})
	}
	bucket.workloads = slices.Insert(bucket.workloads, at, k)
}

// move takes a workload from the desk where it is to another.
func (st *placementState) move(k, to int32) {
	w := &st.workloads[k]
	from := &st.instances[w.owner]
	n, _ := slices.BinarySearchFunc(from.buckets, w.class, func(bucket classBucket, c int32) int { return cmp.Compare(bucket.class, c) })
	bucket := &from.buckets[n]
	at := len(bucket.workloads) - 1
	for bucket.workloads[at] != k {
		at--
	}
	bucket.workloads = slices.Delete(bucket.workloads, at, at+1)
	if len(bucket.workloads) == 0 {
		from.buckets = slices.Delete(from.buckets, n, n+1)
	}
	from.count--
	from.load -= w.weight
	st.zones[from.zone] -= w.weight
	st.total -= w.weight // both take something
	w.moved = movedNow
	st.put(k, to)
}

// less orders desks to give to: the least load, then the zone with the least,
// then the newest, which a rolling restart has already replaced. The first
// placement of a group goes in join order.
func (st *placementState) less(x, y int32) bool {
	s, t := &st.instances[x], &st.instances[y]
	switch {
	case s.load != t.load:
		return s.load < t.load
	case st.zones[s.zone] != st.zones[t.zone]:
		return st.zones[s.zone] < st.zones[t.zone]
	case st.started:
		return x > y
	}
	return x < y
}

// heavier orders workloads by weight, then key.
func (st *placementState) heavier(x, y int32) bool {
	return cmp.Or(cmp.Compare(st.workloads[x].weight, st.workloads[y].weight), cmp.Compare(x, y)) > 0
}

// lightest is the desk of the row to give to, of those that have the room. -1: none.
func (st *placementState) lightest(row []uint64, room int64) int32 {
	best := int32(-1)
	for n, x := range row {
		for ; x != 0; x &= x - 1 {
			s := int32(64*n + bits.TrailingZeros64(x))
			if st.instances[s].room() >= room && (best < 0 || st.less(s, best)) {
				best = s
			}
		}
	}
	return best
}

// maxRoom is the most room of a desk of the row, but for one.
func (st *placementState) maxRoom(row []uint64, except int32) int64 {
	most := int64(math.MinInt64)
	for s := range st.in(row) {
		if s != except {
			most = max(most, st.instances[s].room())
		}
	}
	return most
}

// searchWeight returns the position on the shelf of the first workload of that weight
// or more. Weights differ.
func (st *placementState) searchWeight(bucket *classBucket, weight int64) int {
	n, _ := slices.BinarySearchFunc(bucket.workloads, weight, func(k int32, x int64) int { return cmp.Compare(st.workloads[k].weight, x) })
	return n
}

// heaviest is the desk to take from first, of those that have what may move.
func (st *placementState) heaviest(except []bool) int32 {
	best := int32(-1)
	for s := range st.instances {
		if !except[s] && len(st.instances[s].buckets) > 0 && (best < 0 || st.less(best, int32(s))) {
			best = int32(s)
		}
	}
	return best
}

// byLoad returns the desks that take something, the lightest first.
func (st *placementState) byLoad() []int32 {
	all := slices.Collect(st.in(st.eligible))
	slices.SortFunc(all, func(x, y int32) int {
		if st.less(x, y) {
			return -1
		}
		return 1
	})
	return all
}

// search is the memory of reach.
type search struct {
	seen    []uint64
	parent  []int32 // the desk before, -1: none
	at, far []int32 // the desks of this distance, and of the next
}

func (s *search) init(instances, words int) {
	s.seen = make([]uint64, words)
	s.parent = make([]int32, instances)
	s.at, s.far = make([]int32, 0, instances), make([]int32, 0, instances)
}

// findChain looks for the shortest chain of moves that begins at a desk of the row
// and ends at another that has room and at most that load; of those that are
// equally near it takes the lightest. It returns the end, or -1.
func (st *placementState) findChain(row []uint64, load int64) int32 {
	f := &st.search
	copy(f.seen, row)
	f.at = f.at[:0]
	for s := range st.in(row) {
		f.parent[s] = -1
		f.at = append(f.at, s)
	}
	for len(f.at) > 0 {
		f.far = f.far[:0]
		best := int32(-1)
		for _, s := range f.at {
			for _, bucket := range st.instances[s].buckets {
				for n, x := range st.row(bucket.class) {
					x &^= f.seen[n]
					f.seen[n] |= x
					for ; x != 0; x &= x - 1 {
						t := int32(64*n + bits.TrailingZeros64(x))
						f.parent[t] = s
						f.far = append(f.far, t)
						if st.instances[t].room() > 0 && st.instances[t].load <= load && (best < 0 || st.less(t, best)) {
							best = t
						}
					}
				}
			}
		}
		if best >= 0 {
			return best
		}
		f.at, f.far = f.far, f.at
	}
	return -1
}

// applyChain carries out the chain that reach found, its end first, and returns the
// desk where it begins, which has one workload less.
func (st *placementState) applyChain(end int32) (start int32) {
	for to := end; ; {
		from := st.search.parent[to]
		if from < 0 {
			return to
		}
		st.move(st.latest(from, to), to)
		to = from
	}
}

// latest returns the workload that arrived last at one desk, of those that may
// go to the other. Weights are equal.
func (st *placementState) latest(from, to int32) int32 {
	best := int32(-1)
	for n := range st.instances[from].buckets {
		bucket := &st.instances[from].buckets[n]
		if !has(st.row(bucket.class), to) {
			continue
		}
		if !bucket.sorted { // once is enough: whatever is put there later has movedNow
			slices.SortStableFunc(bucket.workloads, func(x, y int32) int { return cmp.Compare(st.workloads[x].moved, st.workloads[y].moved) })
			bucket.sorted = true
		}
		if k := bucket.workloads[len(bucket.workloads)-1]; best < 0 || st.workloads[k].moved > st.workloads[best].moved {
			best = k
		}
	}
	return best
}

// assignment is where all workloads ended up.
func (st *placementState) assignment() Assignment {
	a := fillNone(make(Assignment, len(st.workloads)))
	for _, w := range st.workloads {
		if w.owner >= 0 {
			a[w.index] = st.instances[w.owner].index
		}
	}
	return a
}
