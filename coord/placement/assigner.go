package placement

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/miwnode/miwnode/coord/internal/loads"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/usercode"
)

// None is the instance index that means no instance.
const None = -1

// Assigner decides which instance runs which workload of a group. It must be a pure function
// of the Problem, because the planner can move to another node at any time and every plan is
// computed from scratch. [Sticky], [Balanced] and [Primary] are built in; [AssignerFunc]
// adapts a function.
type Assigner interface {
	Assign(p Problem) Assignment
}

// AssignerFunc adapts a function to [Assigner].
type AssignerFunc func(p Problem) Assignment

// Assign calls f.
func (f AssignerFunc) Assign(p Problem) Assignment { return f(p) }

// Assignment holds, for each of Problem.Workloads, the index of its owner in
// Problem.Instances. None is valid only if no instance can run the workload.
type Assignment []int

// Problem is the input of an [Assigner]. Workloads and instances are unordered; use
// [Problem.KeyOrder] and [Problem.JoinOrder] for a stable order.
//
// It omits workloads that must not be assigned now, such as paused ones.
type Problem struct {
	Workloads []WorkloadInfo
	Instances []InstanceInfo

	// Can reports whether the instance declared the workload. If Can is nil, every instance
	// can run every workload. It may be called for every pair, so it should be cheap.
	Can func(instance, workload int) bool

	// Current, Pinned and Avoid hold an instance index, or None, for each workload. A nil
	// slice means None for all.
	Current []int // the owner, or the successor named by an earlier plan
	Pinned  []int // the instance it is pinned to
	Avoid   []int // the instance on which it last failed

	// The planner sets the following for [Sticky], if there are measured loads.

	// Home is indexed like Current. It holds the instance on which weights alone would have placed
	// each workload. None means that Current says so.
	Home []int
	// Waits says that running workloads must not leave their homes now for the sake of the loads.
	Waits bool
}

// WorkloadInfo describes a workload of a [Problem].
type WorkloadInfo struct {
	Key    string
	Weight float64 // load relative to other workloads; 0 means 1
	Labels map[string]string
	// MovedRevision is the revision at which the workload was granted to its owner or, if it
	// has none, lost the last one. 0 means that it never had an owner.
	MovedRevision uint64
	// Load is the rate that its owners have measured with AddLoad. It counts only if Measured is set.
	Load     float64
	Measured bool
}

// InstanceInfo describes an instance of a [Problem]. Only live instances are included.
type InstanceInfo struct {
	ID             string
	JoinedRevision uint64 // revision of the log entry in which it joined
	Position       uint32 // position within that entry
	Zone           string
	Labels         map[string]string
	Capacity       float64 // maximum sum of weights; 0 means unlimited
	Eligible       bool    // accepts new workloads: neither cordoned nor draining
	Draining       bool    // must give up its workloads; never eligible
	// OtherWork counts its singletons and its workloads of other groups. The planner sets it only
	// for [Sticky].
	OtherWork int
	// Behind says that its measured load is low because it cannot keep up. [Sticky] then gives it
	// no more than weights alone would.
	Behind bool
}

// Takes reports whether the workload may be assigned to the instance. The instance must have
// declared it and must not be draining. A cordoned instance takes only the workloads it
// already has.
func (p *Problem) Takes(instance, workload int) bool {
	in := &p.Instances[instance]
	if in.Draining || !in.Eligible && !p.has(instance, workload) {
		return false
	}
	return p.Can == nil || p.Can(instance, workload)
}

func (p *Problem) has(instance, workload int) bool {
	c := p.at(p.Current, workload)
	return c != None && p.Instances[c].ID == p.Instances[instance].ID
}

// at returns an element of Current, Pinned or Avoid. A missing or out-of-range index is None.
func (p *Problem) at(indexes []int, workload int) int {
	if workload >= len(indexes) || indexes[workload] < 0 || indexes[workload] >= len(p.Instances) {
		return None
	}
	return indexes[workload]
}

// pin returns the instance that the workload is pinned to, or None if that instance cannot
// take it: a pin does not override a cordon or a drain.
func (p *Problem) pin(workload int) int {
	if i := p.at(p.Pinned, workload); i != None && p.Takes(i, workload) {
		return i
	}
	return None
}

func (p *Problem) weight(workload int) float64 {
	return loads.Weight(p.Workloads[workload].Weight)
}

// JoinOrder returns the indexes of the instances, earliest joiner first. Ties are broken by
// comparing IDs bytewise. Of instances with the same ID, only the earliest is included.
func (p *Problem) JoinOrder() []int {
	order := make([]int, len(p.Instances))
	for i := range order {
		order[i] = i
	}
	slices.SortStableFunc(order, func(a, b int) int {
		x, y := &p.Instances[a], &p.Instances[b]
		return cmp.Or(cmp.Compare(x.JoinedRevision, y.JoinedRevision), cmp.Compare(x.Position, y.Position), strings.Compare(x.ID, y.ID))
	})
	seen := make(map[string]bool, len(order))
	return slices.DeleteFunc(order, func(i int) bool {
		again := seen[p.Instances[i].ID]
		seen[p.Instances[i].ID] = true
		return again
	})
}

// KeyOrder returns the indexes of the workloads, sorted bytewise by key.
func (p *Problem) KeyOrder() []int {
	order := make([]int, len(p.Workloads))
	for i := range order {
		order[i] = i
	}
	byKey := func(a, b int) int { return strings.Compare(p.Workloads[a].Key, p.Workloads[b].Key) }
	if !slices.IsSortedFunc(order, byKey) {
		slices.SortStableFunc(order, byKey)
	}
	return order
}

// Validate returns the first error in p. The error matches fsm.ErrInvalidArgument.
func (p *Problem) Validate() error {
	bad := func(format string, args ...any) error { return fsm.Errorf(fsm.CodeInvalidArgument, format, args...) }
	repeated := p.firstRepeatedKey()
	for w := range p.Workloads {
		in := &p.Workloads[w]
		switch {
		case strings.TrimSpace(in.Key) == "":
			return bad("workload %d has a blank key", w)
		case w == repeated:
			return bad("workload %q is listed twice", in.Key)
		case math.IsNaN(in.Weight) || math.IsInf(in.Weight, 0) || in.Weight < 0:
			return bad("weight of workload %q is %v: it must be positive and finite, or 0 for the default of 1", in.Key, in.Weight)
		case !(in.Load >= 0 && in.Load <= fsm.MaxLoad):
			return bad("load of workload %q is %v: it must be between 0 and %g", in.Key, in.Load, fsm.MaxLoad)
		}
	}
	for i := range p.Instances {
		in := &p.Instances[i]
		switch {
		case strings.TrimSpace(in.ID) == "":
			return bad("instance %d has a blank ID", i)
		case math.IsNaN(in.Capacity) || math.IsInf(in.Capacity, 0) || in.Capacity < 0:
			return bad("capacity of instance %q is %v: it must be positive and finite, or 0 for unlimited", in.ID, in.Capacity)
		}
	}
	for _, indexes := range []struct {
		name string
		of   []int
	}{{"Current", p.Current}, {"Pinned", p.Pinned}, {"Avoid", p.Avoid}, {"Home", p.Home}} {
		if indexes.of != nil && len(indexes.of) != len(p.Workloads) {
			return bad("%s has %d entries for %d workloads", indexes.name, len(indexes.of), len(p.Workloads))
		}
		for w, i := range indexes.of {
			if i < None || i >= len(p.Instances) {
				return bad("%s names instance %d of %d for workload %q", indexes.name, i, len(p.Instances), p.Workloads[w].Key)
			}
		}
	}
	return nil
}

// firstRepeatedKey returns the first workload that has the key of an earlier one, or the number of
// workloads.
func (p *Problem) firstRepeatedKey() int {
	order, first := p.KeyOrder(), len(p.Workloads)
	for n := 1; n < len(order); n++ {
		if p.Workloads[order[n]].Key == p.Workloads[order[n-1]].Key {
			first = min(first, order[n])
		}
	}
	return first
}

// AssignError is returned by [Place] when an Assigner panics or returns an invalid result.
type AssignError struct {
	Assigner string // the result of AssignerName
	Workload string // the first affected workload, or ""
	Instance string // the instance involved, or ""
	Why      string
	More     int   // number of further invalid assignments
	Err      error // the *PanicError, if the Assigner panicked
}

func (e *AssignError) Error() string {
	s := "assigner " + e.Assigner + " " + e.Why
	if e.More > 0 {
		s += fmt.Sprintf(" (and %d more)", e.More)
	}
	return s
}

// Unwrap returns the *PanicError of an Assigner that panicked.
func (e *AssignError) Unwrap() error { return e.Err }

// Place calls a, or [Sticky] if a is nil, and validates the result. It returns an assignment
// that can be carried out, or an *AssignError if the result is invalid or a panics. Place
// silently applies pins to the result, so an Assigner can ignore them.
func Place(a Assigner, p Problem) (Assignment, error) {
	if a == nil {
		a = Sticky{}
	}
	if err := p.Validate(); err != nil {
		return nil, err
	}
	result, err := callIsolated(a, p)
	if err != nil {
		return nil, err
	}
	var first *AssignError
	for w := range result {
		if i := p.pin(w); i != None {
			result[w] = i
			continue
		}
		if instance, why := p.checkOwner(w, result[w]); why != "" {
			if first != nil {
				first.More++
				continue
			}
			first = &AssignError{Assigner: AssignerName(a), Workload: p.Workloads[w].Key, Instance: instance, Why: why}
		}
	}
	if first != nil {
		return nil, first
	}
	return result, nil
}

// callIsolated calls a so that it can modify neither p nor, later, the returned result.
func callIsolated(a Assigner, p Problem) (Assignment, error) {
	switch a.(type) {
	case Sticky, Balanced, Primary:
		return callAssigner(a, p)
	}
	// The result is read by index, so the Assigner gets copies of the slices. Otherwise an
	// Assigner that sorts them would reassign all the work.
	given := p
	given.Workloads, given.Instances = slices.Clone(p.Workloads), slices.Clone(p.Instances)
	given.Current, given.Pinned, given.Avoid = slices.Clone(p.Current), slices.Clone(p.Pinned), slices.Clone(p.Avoid)
	given.Home = slices.Clone(p.Home)
	result, err := callAssigner(a, given)
	if err != nil {
		return nil, err
	}
	sameKey := func(x, y WorkloadInfo) bool { return x.Key == y.Key }
	sameID := func(x, y InstanceInfo) bool { return x.ID == y.ID }
	switch {
	case !slices.EqualFunc(p.Workloads, given.Workloads, sameKey) || !slices.EqualFunc(p.Instances, given.Instances, sameID):
		return nil, &AssignError{Assigner: AssignerName(a), Why: "reordered the problem, which its result is indexed by: sort a copy"}
	case len(result) != len(p.Workloads):
		return nil, &AssignError{Assigner: AssignerName(a), Why: fmt.Sprintf("returned owners for %d of %d workloads", len(result), len(p.Workloads))}
	}
	return slices.Clone(result), nil
}

func callAssigner(a Assigner, p Problem) (result Assignment, err error) {
	if err = usercode.Do(func() { result = a.Assign(p) }); err == nil {
		return result, nil
	}
	why := "called runtime.Goexit instead of returning"
	if panicked, ok := errors.AsType[*PanicError](err); ok {
		why = fmt.Sprintf("panicked: %v", panicked.Value)
	}
	return nil, &AssignError{Assigner: AssignerName(a), Why: why, Err: err}
}

// checkOwner returns why instance i cannot own the workload, or "" if it can.
func (p *Problem) checkOwner(workload, i int) (instance, why string) {
	key := p.Workloads[workload].Key
	if i == None {
		for j := range p.Instances {
			if p.Takes(j, workload) {
				return p.Instances[j].ID, fmt.Sprintf("leaves out %q, which %q can run", key, p.Instances[j].ID)
			}
		}
		return "", ""
	}
	if i < 0 || i >= len(p.Instances) {
		return "", fmt.Sprintf("gives %q to instance %d, which is not in [0, %d)", key, i, len(p.Instances))
	}
	in := &p.Instances[i]
	switch {
	case p.Can != nil && !p.Can(i, workload):
		return in.ID, fmt.Sprintf("gives %q to %q, which did not declare it", key, in.ID)
	case in.Draining:
		return in.ID, fmt.Sprintf("gives %q to %q, which is draining", key, in.ID)
	case !p.Takes(i, workload):
		return in.ID, fmt.Sprintf("gives %q to %q, which is cordoned", key, in.ID)
	}
	return "", ""
}

// AssignerName returns the name of a. For the built-in assigners this is the name used in
// group settings: sticky, balanced or primary. For any other it is the result of its String
// method or, if there is none, the name of its type.
func AssignerName(a Assigner) string {
	if s, ok := a.(fmt.Stringer); ok {
		var name string
		if usercode.Do(func() { name = fmt.Sprint(s) }) == nil {
			return name
		}
	}
	switch a.(type) {
	case AssignerFunc, *AssignerFunc:
		return "coord.AssignerFunc" // the released name, which %T no longer prints
	}
	return strings.TrimPrefix(fmt.Sprintf("%T", a), "*")
}

// AssignerOf returns the built-in Assigner with the given name; "" means [Sticky].
func AssignerOf(name string) (Assigner, error) {
	switch name {
	case "", "sticky":
		return Sticky{}, nil
	case "balanced":
		return Balanced{}, nil
	case "primary":
		return Primary{}, nil
	}
	return nil, fsm.Errorf(fsm.CodeInvalidArgument, "assigner is %q: it must be sticky, balanced or primary", name)
}
