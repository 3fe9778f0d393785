package placement

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"github.com/miwnode/miwnode/coord/internal/loads"
)

// Move is a change of a workload's owner. Workload, From and To are indexes in the Problem.
type Move struct {
	Workload int
	From     int // None if the workload has no owner
	To       int // None if the owner must give it up and no instance can take it
	Cause    Cause
	Because  string // human-readable reason, without a full stop
}

// Cause is the reason for a [Move].
type Cause string

// Causes of moves, most urgent first. Only CauseRebalance is subject to [MoveLimits].
const (
	CauseOwnerless  Cause = "ownerless"  // the workload has no owner
	CauseDraining   Cause = "draining"   // its owner is draining
	CauseUndeclared Cause = "undeclared" // its owner no longer declares it
	CausePinned     Cause = "pinned"     // it is pinned to another instance
	CauseRebalance  Cause = "rebalance"  // the Assigner prefers another instance
)

func (c Cause) rank() int {
	return slices.Index([]Cause{CauseOwnerless, CauseDraining, CauseUndeclared, CausePinned, CauseRebalance}, c)
}

// MoveLimits limits the number of concurrent rebalancing moves.
type MoveLimits struct {
	// Most is the maximum number of rebalancing moves in flight. 0 means a tenth of the group,
	// but at least one; a negative value means no limit.
	Most int
	// UnderWay is the number already in flight. Problem.Current shows them as complete.
	UnderWay int
}

func (l MoveLimits) left(workloads int) int {
	switch {
	case l.Most < 0:
		return math.MaxInt
	case l.Most == 0:
		return max(0, max(1, workloads/10)-l.UnderWay)
	}
	return max(0, l.Most-l.UnderWay)
}

// Moves returns the moves that lead from the current owners to an assignment returned by
// [Place].
//
// In now, required moves come first and are never limited. Rebalancing moves follow, as many
// as limits allows: those whose target has room come first, and among them those that even out
// loads the most. later holds the remaining rebalancing moves, in key order. The result does
// not depend on the order of the input.
func Moves(p Problem, to Assignment, limits MoveLimits) (now, later []Move) {
	if slices.Equal(p.Current, to) {
		return nil, nil
	}
	d := newDiff(p)
	for _, w := range p.KeyOrder() {
		if w >= len(to) || to[w] == p.at(p.Current, w) {
			continue
		}
		m := Move{Workload: w, From: d.Canonical(p.at(p.Current, w)), To: d.Canonical(p.at(to, w))}
		switch m.Cause = d.cause(m); {
		case m.From == m.To:
		case m.Cause == CauseRebalance:
			later = append(later, m)
		default:
			now = append(now, m)
		}
	}
	slices.SortStableFunc(now, func(x, y Move) int {
		return cmp.Or(cmp.Compare(x.Cause.rank(), y.Cause.rank()), cmp.Compare(d.Size(y.Workload), d.Size(x.Workload)))
	})
	for i := range now {
		d.apply(&now[i])
	}
	chosen, later := d.choose(later, limits.left(len(p.Workloads)))
	return append(now, chosen...), later
}

// diff tracks the load of each instance as moves are applied.
type diff struct {
	*loads.Table
	p Problem
}

func newDiff(p Problem) *diff { return &diff{Table: newTable(p, p.Loads(), p.Current), p: p} }

// newTable returns the loads of the instances when they run the workloads that owners gives them.
func newTable(p Problem, measured []float64, owners []int) *loads.Table {
	weights := make([]float64, len(p.Workloads))
	for w := range p.Workloads {
		weights[w] = p.Workloads[w].Weight
	}
	instances := make([]loads.Instance, len(p.Instances))
	for i, in := range p.Instances {
		instances[i] = loads.Instance{ID: in.ID, Capacity: in.Capacity}
	}
	return loads.New(weights, measured, instances, p.JoinOrder(), owners)
}

func (d *diff) cause(m Move) Cause {
	switch {
	case m.From == None:
		return CauseOwnerless
	case d.p.Instances[m.From].Draining:
		return CauseDraining
	case !d.p.Takes(m.From, m.Workload):
		return CauseUndeclared
	case m.To != None && m.To == d.Canonical(d.p.pin(m.Workload)):
		return CausePinned
	}
	return CauseRebalance
}

// apply sets the reason of m and updates the loads as if m were complete.
func (d *diff) apply(m *Move) {
	m.Because = d.because(m)
	if m.From != None {
		d.Remove(m.Workload, m.From)
	}
	if m.To != None {
		d.Add(m.Workload, m.To)
	}
}

// because returns the reason for m. The planner shortens it at ", and ", and coord.WhatIf
// replaces " is draining".
func (d *diff) because(m *Move) string {
	if m.Cause == CausePinned {
		return "it is pinned to " + d.id(m.To)
	}
	if m.Cause == CauseRebalance {
		return d.rebalanceReason(m)
	}
	why := ""
	switch m.Cause {
	case CauseOwnerless:
		why = "it has no owner"
		if i := d.p.at(d.p.Avoid, m.Workload); i != None {
			why = "it last failed on " + d.id(i)
		}
	case CauseDraining:
		why = d.id(m.From) + " is draining"
	case CauseUndeclared:
		why = d.id(m.From) + " no longer declares it"
	}
	switch {
	case m.To == None:
		return why + ", and no other instance can take it"
	case m.To == d.Canonical(d.p.pin(m.Workload)):
		return why + ", and it is pinned to " + d.id(m.To)
	}
	return why + ", and " + d.id(m.To) + " has " + d.Describe(m.To)
}

// rebalanceReason returns the reason for a rebalancing move.
func (d *diff) rebalanceReason(m *Move) string {
	switch {
	case m.To == None:
		return "the assigner leaves it unassigned"
	case d.Room(m.From) < -loads.Rounding:
		return fmt.Sprintf("%s has %s and room for %s, %s has %s", d.id(m.From), d.DescribeUsed(m.From), loads.Format(d.Capacity(m.From)), d.id(m.To), d.DescribeUsed(m.To))
	case d.p.Instances[m.From].Behind:
		return d.id(m.From) + " does not keep up with its load"
	case d.Load[m.From] > d.Load[m.To]:
		return d.id(m.From) + " has " + d.Describe(m.From) + ", " + d.id(m.To) + " has " + d.Describe(m.To)
	}
	return "the assigner places it on " + d.id(m.To)
}

func (d *diff) id(i int) string { return d.p.Instances[i].ID }

// route holds the moves of one size from one instance to another, in key order.
type route struct {
	from, to int
	size     float64
	moves    []int // indexes in the list of all moves, which is in key order
}

// choose picks up to most of the best moves and also returns the rest. Moves on one route are
// equivalent, so it compares routes.
func (d *diff) choose(all []Move, most int) (chosen, others []Move) {
	if len(all) == 0 || most == 0 {
		return nil, d.explained(all)
	}
	type of struct {
		from, to int
		size     float64
	}
	at := make(map[of]int)
	var routes []route
	for i, m := range all {
		key := of{m.From, m.To, d.Size(m.Workload)}
		n, known := at[key]
		if !known {
			n = len(routes)
			at[key] = n
			routes = append(routes, route{from: m.From, to: m.To, size: key.size})
		}
		routes[n].moves = append(routes[n].moves, i)
	}
	taken := make([]bool, len(all))
	for len(chosen) < most && len(routes) > 0 {
		r := d.bestRoute(routes, all)
		i := r.moves[0]
		d.apply(&all[i])
		chosen, taken[i] = append(chosen, all[i]), true
		if r.moves = r.moves[1:]; len(r.moves) == 0 {
			*r, routes = routes[len(routes)-1], routes[:len(routes)-1]
		}
	}
	others = slices.Grow(others, len(all)-len(chosen))
	for i, m := range all {
		if !taken[i] {
			others = append(others, m)
		}
	}
	return chosen, d.explained(others)
}

// bestRoute returns the route whose next move comes first: by room on the target, then by the
// difference of the loads, the size and the workload's key.
func (d *diff) bestRoute(routes []route, all []Move) (best *route) {
	if len(routes) == 1 {
		return &routes[0]
	}
	bestFits, bestGap := false, math.Inf(-1)
	for n := range routes {
		r := &routes[n]
		gap := d.Load[r.from] - d.Load[r.to]
		better := best == nil || gap > bestGap || gap == bestGap && (r.size > best.size || r.size == best.size && r.moves[0] < best.moves[0])
		if bestFits && !better {
			continue
		}
		if fits := d.Fits(all[r.moves[0]].Workload, r.to); fits || better && !bestFits {
			best, bestFits, bestGap = r, fits, gap
		}
	}
	return best
}

// explained applies the moves in order, which sets their reasons.
func (d *diff) explained(moves []Move) []Move {
	for i := range moves {
		d.apply(&moves[i])
	}
	return moves
}
