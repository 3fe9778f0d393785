package placement

// ranking finds the first instance in an order that depends on the loads, without comparing all of
// them. It keeps a tournament tree per zone, because a change of one load can reorder whole zones
// but does not reorder the other instances within a zone.
type ranking struct {
	before func(x, y int32) bool
	trees  [][]int32 // by zone; node n holds the winner of nodes 2n and 2n+1; nil until the first use
	leaves []int     // the node of each instance
}

// first returns the first eligible instance, or -1.
func (r *ranking) first(st *placementState) int32 {
	if r.trees == nil {
		r.build(st)
	}
	best := int32(-1)
	for _, tree := range r.trees {
		if len(tree) > 0 && (best < 0 || r.before(tree[1], best)) {
			best = tree[1]
		}
	}
	return best
}

func (r *ranking) build(st *placementState) {
	r.trees, r.leaves = make([][]int32, len(st.zones)), make([]int, len(st.instances))
	for s := range st.in(st.eligible) {
		zone := st.instances[s].zone
		r.trees[zone] = append(r.trees[zone], s)
	}
	for zone, instances := range r.trees {
		tree := append(make([]int32, len(instances), 2*len(instances)), instances...)
		for i, s := range instances {
			r.leaves[s] = len(instances) + i
		}
		for n := len(instances) - 1; n > 0; n-- {
			r.compare(tree, n)
		}
		r.trees[zone] = tree
	}
}

// update must be called after each change of the workloads of the eligible instance s.
func (r *ranking) update(s int32, zone int) {
	if r.trees == nil {
		return
	}
	for n := r.leaves[s] / 2; n > 0; n /= 2 {
		r.compare(r.trees[zone], n)
	}
}

func (r *ranking) compare(tree []int32, n int) {
	if tree[n] = tree[2*n]; r.before(tree[2*n+1], tree[n]) {
		tree[n] = tree[2*n+1]
	}
}
