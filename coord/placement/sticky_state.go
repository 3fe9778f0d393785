package placement

import (
	"cmp"
	"iter"
	"math"
	"math/bits"
	"slices"

	"github.com/miwnode/miwnode/coord/internal/loads"
)

// placementState is the working state of Sticky. It holds the instances in join order and the
// workloads in key order, with integer weights. Workloads that may go to the same instances
// form a class, and each class has a row: a bit set of those instances. Problem.Can is
// therefore not called twice for a pair.
type placementState struct {
	p            Problem
	instances    []instanceLoad
	instanceOf   []int32 // index in instances, by index in the Problem
	workloads    []workloadState
	rows         []uint64 // the row of class c starts at rows[c*words]
	words        int
	classes      map[string]int32 // class, by encoded row
	eligible     []uint64         // the row of all eligible instances
	unrestricted int32            // the class with that row, or -1 until it is known
	scratch      []uint64
	key          []byte
	search       search

	receivers ranking // by less, those with room first
	givers    ranking // the reverse of less, those with movable workloads first
	byRoom    ranking // most room first, then in join order

	uniform     bool  // all weights are equal and count as 1
	started     bool  // some workload has had an owner
	largest     int64 // largest weight
	total       int64 // total load of the eligible instances
	numEligible int
	movesLeft   int // remaining moves before settle gives up
	zones       []int64
}

// instanceLoad is an instance and the workloads assigned to it so far.
type instanceLoad struct {
	index    int // index in the Problem
	zone     int
	other    int  // InstanceInfo.OtherWork
	eligible bool // accepts new workloads
	load     int64
	capacity int64
	count    int           // number of workloads
	buckets  []classBucket // the movable workloads, by class
}

// classBucket holds an instance's workloads of one class. If weights differ, they are sorted
// lightest first.
type classBucket struct {
	class     int32
	sorted    bool // sorted by workloadState.moved; only with equal weights
	workloads []int32
}

// workloadState is a workload and its owner so far.
type workloadState struct {
	index  int    // index in the Problem
	weight int64  // see unit
	moved  uint64 // MovedRevision, or movedNow
	class  int32
	owner  int32 // index in placementState.instances, or -1
}

// movedNow is the value of workloadState.moved for a workload that this assignment already
// moves. Sending it somewhere else instead costs no further move.
const movedNow = math.MaxUint64

func (s *instanceLoad) room() int64 { return s.capacity - s.load }

func newPlacementState(p Problem) *placementState {
	st := &placementState{p: p, unrestricted: -1, instanceOf: make([]int32, len(p.Instances)), classes: make(map[string]int32)}
	order := p.JoinOrder()
	st.instances = make([]instanceLoad, len(order))
	st.words = (len(order) + 63) / 64
	st.eligible, st.scratch = make([]uint64, st.words), make([]uint64, st.words)
	st.key = make([]byte, 0, 8*st.words)
	st.search.init(len(order), st.words)
	st.receivers.before, st.givers.before, st.byRoom.before = st.receivesBefore, st.givesBefore, st.hasMoreRoom
	unit := st.initWorkloads()

	zones := make(map[string]int)
	for s, i := range order {
		in := &p.Instances[i]
		zone, known := zones[in.Zone]
		if !known {
			zone = len(zones)
			zones[in.Zone] = zone
		}
		st.instanceOf[i] = int32(s)
		st.instances[s] = instanceLoad{index: i, zone: zone, other: in.OtherWork, eligible: in.Eligible && !in.Draining, capacity: unit.floor(in.Capacity, len(p.Workloads))}
		if st.instances[s].eligible {
			st.eligible[s/64] |= 1 << (s % 64)
			st.numEligible++
		}
	}
	st.zones = make([]int64, len(zones))
	for i, canonical := range loads.Canonical(len(p.Instances), order, func(i int) string { return p.Instances[i].ID }) {
		st.instanceOf[i] = st.instanceOf[canonical]
	}
	return st
}

// unit converts weights to integers, so that sums do not depend on order and comparisons are
// exact. A weight of up to 40 significant bits is not rounded.
type unit struct {
	shift  int     // weights are multiplied by 2^shift
	single float64 // if positive, every workload has this weight and counts as 1
}

const unbounded = math.MaxInt64 / 4

func (u unit) of(weight float64) int64 {
	if u.single > 0 {
		return 1
	}
	return max(1, int64(math.RoundToEven(math.Ldexp(weight, u.shift))))
}

// floor converts a capacity to units. It allows for rounding, so that a workload that fits
// exactly is not rejected.
func (u unit) floor(capacity float64, workloads int) int64 {
	if !(capacity > 0) {
		return unbounded
	}
	if u.single > 0 {
		return int64(math.Floor(min(capacity/u.single+1e-9, unbounded)))
	}
	return int64(min(math.Ldexp(capacity, u.shift)+float64(workloads), unbounded))
}

// initWorkloads fills in the workloads and returns the unit of their weights.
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

// classOf returns the class of a workload. Its row holds the eligible instances that can run
// the workload, except the one on which it last failed, unless that is the only one.
func (st *placementState) classOf(workload int) int32 {
	if st.p.Can != nil || st.p.at(st.p.Avoid, workload) != None {
		return st.findClass(workload)
	}
	if st.unrestricted < 0 {
		st.unrestricted = st.findClass(workload)
	}
	return st.unrestricted
}

func (st *placementState) findClass(workload int) int32 {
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
	if n := len(st.rows); n > 0 && slices.Equal(st.rows[n-st.words:], row) { // usually the same as the last class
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

// only returns a row that holds just instance s. It is valid until the next call.
func (st *placementState) only(s int32) []uint64 {
	clear(st.scratch)
	st.scratch[s/64] = 1 << (s % 64)
	return st.scratch
}

// in yields the instances of the row, in join order.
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

// add assigns workload k to instance s without making it movable.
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

// put assigns workload k to instance s and makes it movable.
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
	st.rerank(s)
}

func (st *placementState) rerank(s int32) {
	zone := st.instances[s].zone
	st.receivers.update(s, zone)
	st.givers.update(s, zone)
	st.byRoom.update(s, zone)
}

// move reassigns workload k to another instance.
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
	st.total -= w.weight // both instances are eligible; put adds it back
	st.rerank(w.owner)
	w.moved = movedNow
	st.put(k, to)
}

// less orders instances as receivers: lowest load first, then the least loaded zone, then the least
// other work, then the newest, which a rolling restart has already replaced. The first placement
// of a group uses join order instead.
func (st *placementState) less(x, y int32) bool {
	s, t := &st.instances[x], &st.instances[y]
	switch {
	case s.load != t.load:
		return s.load < t.load
	case st.zones[s.zone] != st.zones[t.zone]:
		return st.zones[s.zone] < st.zones[t.zone]
	case s.other != t.other:
		return s.other < t.other
	case st.started:
		return x > y
	}
	return x < y
}

func (st *placementState) receivesBefore(x, y int32) bool {
	if room := st.instances[x].room() > 0; room != (st.instances[y].room() > 0) {
		return room
	}
	return st.less(x, y)
}

func (st *placementState) givesBefore(x, y int32) bool {
	if movable := len(st.instances[x].buckets) > 0; movable != (len(st.instances[y].buckets) > 0) {
		return movable
	}
	return st.less(y, x)
}

func (st *placementState) hasMoreRoom(x, y int32) bool {
	a, b := st.instances[x].room(), st.instances[y].room()
	return a > b || a == b && x < y
}

// heavier orders workloads by weight, then key.
func (st *placementState) heavier(x, y int32) bool {
	return cmp.Or(cmp.Compare(st.workloads[x].weight, st.workloads[y].weight), cmp.Compare(x, y)) > 0
}

// lightest returns the preferred receiver among the instances of the row that have the given
// room, or -1.
func (st *placementState) lightest(row []uint64, room int64) int32 {
	if room > 0 {
		switch s := st.receivers.first(st); {
		case s < 0 || st.instances[s].room() <= 0:
			return -1
		case has(row, s) && st.instances[s].room() >= room:
			return s
		}
	}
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

// roomiest returns the instance of the row that has the most room, or -1.
func (st *placementState) roomiest(row []uint64) int32 {
	if s := st.byRoom.first(st); s < 0 || has(row, s) {
		return s
	}
	best := int32(-1)
	for s := range st.in(row) {
		if best < 0 || st.hasMoreRoom(s, best) {
			best = s
		}
	}
	return best
}

// maxRoom returns the largest spare capacity in the row, ignoring one instance.
func (st *placementState) maxRoom(row []uint64, except int32) int64 {
	most := int64(math.MinInt64)
	for s := range st.in(row) {
		if s != except {
			most = max(most, st.instances[s].room())
		}
	}
	return most
}

// searchWeight returns the position of the first workload in the bucket with at least the
// given weight. It requires different weights.
func (st *placementState) searchWeight(bucket *classBucket, weight int64) int {
	n, _ := slices.BinarySearchFunc(bucket.workloads, weight, func(k int32, x int64) int { return cmp.Compare(st.workloads[k].weight, x) })
	return n
}

// heaviest returns the preferred giver among the instances that have movable workloads and are
// not marked in except, or -1.
func (st *placementState) heaviest(except []bool) int32 {
	if s := st.givers.first(st); s >= 0 && !except[s] && len(st.instances[s].buckets) > 0 {
		return s
	}
	best := int32(-1)
	for s := range st.instances {
		if !except[s] && len(st.instances[s].buckets) > 0 && (best < 0 || st.less(best, int32(s))) {
			best = int32(s)
		}
	}
	return best
}

// byLoad returns the eligible instances, lightest first.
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

// search holds the buffers of findChain's breadth-first search.
type search struct {
	seen    []uint64
	parent  []int32 // the previous instance in the chain, or -1
	at, far []int32 // the instances at the current and the next distance
}

func (s *search) init(instances, words int) {
	s.seen = make([]uint64, words)
	s.parent = make([]int32, instances)
	s.at, s.far = make([]int32, 0, instances), make([]int32, 0, instances)
}

// findChain searches for the shortest chain of moves from an instance of the row to another
// instance that has room and at most the given load. Among chains of equal length it picks the
// lightest end. It returns that end, or -1.
func (st *placementState) findChain(row []uint64, load int64) int32 {
	f := &st.search
	copy(f.seen, row)
	lightest := st.lightest(st.eligible, 1)
	if lightest < 0 || st.instances[lightest].load > load {
		return -1
	}
	f.at = f.at[:0]
	for s := range st.in(row) {
		f.parent[s] = -1
		if !has(row, lightest) && slices.ContainsFunc(st.instances[s].buckets, func(b classBucket) bool { return has(st.row(b.class), lightest) }) {
			f.parent[lightest] = s // no chain is shorter or has a lighter end
			return lightest
		}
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

// applyChain applies the chain that findChain found, last move first. It returns the instance
// at the start, which now has one workload fewer.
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

// latest returns the workload that arrived last on from, among those that may move to to. It
// requires equal weights.
func (st *placementState) latest(from, to int32) int32 {
	best := int32(-1)
	for n := range st.instances[from].buckets {
		bucket := &st.instances[from].buckets[n]
		if !has(st.row(bucket.class), to) {
			continue
		}
		if !bucket.sorted { // one sort is enough: later additions have movedNow
			slices.SortStableFunc(bucket.workloads, func(x, y int32) int { return cmp.Compare(st.workloads[x].moved, st.workloads[y].moved) })
			bucket.sorted = true
		}
		if k := bucket.workloads[len(bucket.workloads)-1]; best < 0 || st.workloads[k].moved > st.workloads[best].moved {
			best = k
		}
	}
	return best
}

// assignment returns the current owners, indexed as in the Problem.
func (st *placementState) assignment() Assignment {
	a := fillNone(make(Assignment, len(st.workloads)))
	for _, w := range st.workloads {
		if w.owner >= 0 {
			a[w.index] = st.instances[w.owner].index
		}
	}
	return a
}
