package placement_test

import (
	"errors"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/fsm"
)

type named struct{ placement.AssignerFunc }

func (named) String() string { return "mine" }

// Ensures that every invalid result is rejected with the right reason.
func TestPlace_InvalidResults(t *testing.T) {
	p := placement.Problem{
		Workloads: workloads("a", "b", "c"),
		Instances: []placement.InstanceInfo{
			joined("one", 1),
			{ID: "cordoned", JoinedRevision: 2},
			{ID: "drains", JoinedRevision: 3, Draining: true},
			joined("two", 4),
		},
		Current: []int{placement.None, 1, 2},
		Can:     func(i, w int) bool { return i != 3 || w == 0 },
	}
	answer := func(a ...int) placement.AssignerFunc {
		return func(placement.Problem) placement.Assignment { return a }
	}
	for _, c := range []struct {
		name               string
		a                  placement.AssignerFunc
		want               string
		workload, instance string
	}{
		{"short", answer(0), "assigner mine returned owners for 1 of 3 workloads", "", ""},
		{"nil", answer(), "assigner mine returned owners for 0 of 3 workloads", "", ""},
		{"long", answer(0, 0, 0, 0), "assigner mine returned owners for 4 of 3 workloads", "", ""},
		{"unknown", answer(0, 0, 4), `assigner mine gives "c" to instance 4, which is not in [0, 4)`, "c", ""},
		{"negative", answer(0, -2, 0), `assigner mine gives "b" to instance -2, which is not in [0, 4)`, "b", ""},
		{"not declared", answer(3, 3, 3), `assigner mine gives "b" to "two", which did not declare it (and 1 more)`, "b", "two"},
		{"cordoned", answer(1, 1, 0), `assigner mine gives "a" to "cordoned", which is cordoned`, "a", "cordoned"},
		{"draining", answer(0, 1, 2), `assigner mine gives "c" to "drains", which is draining`, "c", "drains"},
		{"left out", answer(0, 1, placement.None), `assigner mine leaves out "c", which "one" can run`, "c", "one"},
		{"panic", func(placement.Problem) placement.Assignment { panic("oh no") }, "assigner mine panicked: oh no", "", ""},
		{"index out of range", func(p placement.Problem) placement.Assignment {
			p.Instances = nil
			return placement.Assignment{p.Current[7]}
		}, "assigner mine panicked: runtime error: index out of range [7] with length 3", "", ""},
		{"sorts the problem", func(p placement.Problem) placement.Assignment {
			slices.Reverse(p.Workloads)
			return make(placement.Assignment, 3)
		}, "assigner mine reordered the problem, which its result is indexed by: sort a copy", "", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			got, err := placement.Place(named{c.a}, p)
			e, ok := errors.AsType[*placement.AssignError](err)
			if !ok || got != nil {
				t.Fatalf("answer %v, error %v", got, err)
			}
			equal(t, err.Error(), c.want, "error")
			equal(t, e.Workload, c.workload, "workload")
			equal(t, e.Instance, c.instance, "instance")
			if _, panicked := errors.AsType[*placement.PanicError](err); panicked != strings.Contains(c.want, "panicked") {
				t.Errorf("is a panic: %v", panicked)
			}
		})
	}
	equal(t, placed(p, must(t, answer(3, 1, 0), p)), "one: c | cordoned: b | drains: | two: a", "a good answer")
	p.Pinned = []int{0, 3, 0} // two did not declare b
	equal(t, placed(p, must(t, answer(3, 1, 1), p)), "one: a c | cordoned: b | drains: | two:", "pins are put right, where they can hold")
	equal(t, placed(p, must(t, nil, p)), "one: a c | cordoned: b | drains: | two:", "nil is Sticky")
	equal(t, placed(p, must(t, placement.AssignerFunc(func(q placement.Problem) placement.Assignment {
		q.Current[0], q.Pinned[0] = 3, 3
		return []int{0, 1, 0}
	}), p)), "one: a c | cordoned: b | drains: | two:", "wishes that were overwritten")
}

func TestPlace_InvalidProblem(t *testing.T) {
	for _, c := range []struct {
		want string
		p    placement.Problem
	}{
		{"workload 1 has a blank key", placement.Problem{Workloads: workloads("a", " ")}},
		{`workload "a" is listed twice`, placement.Problem{Workloads: workloads("a", "b", "a")}},
		{`weight of workload "a" is NaN: it must be positive and finite, or 0 for the default of 1`, placement.Problem{Workloads: []placement.WorkloadInfo{{Key: "a", Weight: math.NaN()}}}},
		{`weight of workload "a" is -1: it must be positive and finite, or 0 for the default of 1`, placement.Problem{Workloads: []placement.WorkloadInfo{{Key: "a", Weight: -1}}}},
		{`weight of workload "a" is +Inf: it must be positive and finite, or 0 for the default of 1`, placement.Problem{Workloads: []placement.WorkloadInfo{{Key: "a", Weight: math.Inf(1)}}}},
		{"instance 0 has a blank ID", placement.Problem{Instances: make([]placement.InstanceInfo, 1)}},
		{`capacity of instance "i" is -2: it must be positive and finite, or 0 for unlimited`, placement.Problem{Instances: []placement.InstanceInfo{{ID: "i", Capacity: -2}}}},
		{"Pinned has 1 entries for 2 workloads", placement.Problem{Workloads: workloads("a", "b"), Pinned: []int{-1}}},
		{`Current names instance 1 of 1 for workload "b"`, placement.Problem{Workloads: workloads("a", "b"), Instances: fleet(1), Current: []int{0, 1}}},
		{`Avoid names instance -2 of 1 for workload "a"`, placement.Problem{Workloads: workloads("a"), Instances: fleet(1), Avoid: []int{-2}}},
	} {
		_, err := placement.Place(placement.Balanced{}, c.p)
		wantErr(t, err, fsm.ErrInvalidArgument)
		if err != nil && !strings.HasSuffix(err.Error(), c.want) {
			t.Errorf("got %q, want %q", err, c.want)
		}
	}
}

func TestAssignerOf(t *testing.T) {
	for _, a := range assigners {
		got, err := placement.AssignerOf(placement.AssignerName(a))
		if err != nil || got != a {
			t.Errorf("%v: got %v, %v", a, got, err)
		}
	}
	got, err := placement.AssignerOf("")
	equal(t, got, placement.Assigner(placement.Sticky{}), "default")
	equal(t, err, nil, "error")
	_, err = placement.AssignerOf("Sticky")
	wantErr(t, err, fsm.ErrInvalidArgument)
	equal(t, placement.AssignerName(placement.AssignerFunc(nil)), "coord.AssignerFunc", "name of a function")
}

// Ensures that Balanced reassigns workloads that an instance cannot take from its slice.
func TestBalanced_Subsets(t *testing.T) {
	three := fleet(3)
	p := placement.Problem{Workloads: workloads("a", "b", "c", "d", "e", "f"), Instances: three, Can: func(i, w int) bool { return i > 0 || w == 0 }}
	equal(t, placed(p, must(t, placement.Balanced{}, p)), "i000: a | i001: b c d | i002: e f", "b goes to the one with the fewest")
	p.Can = func(i, w int) bool { return w != 1 }
	equal(t, placed(p, must(t, placement.Balanced{}, p)), "i000: a | i001: c d | i002: e f | nobody: b", "declared by nobody")

	// A cordon moves nothing: the instance keeps its place in the order.
	p.Can = nil
	p.Current = must(t, placement.Balanced{}, p)
	p.Instances = slices.Clone(three)
	p.Instances[1].Eligible = false
	equal(t, placed(p, must(t, placement.Balanced{}, p)), "i000: a b | i001: c d | i002: e f", "cordoned")
	p.Current[2] = placement.None
	equal(t, placed(p, must(t, placement.Balanced{}, p)), "i000: a b c | i001: d | i002: e f", "cordoned, and c had ended")
	p.Instances[1].Draining = true
	equal(t, placed(p, must(t, placement.Balanced{}, p)), "i000: a b c | i001: | i002: d e f", "draining")
	p.Pinned = []int{2, 1, placement.None, placement.None, placement.None, placement.None}
	equal(t, placed(p, must(t, placement.Balanced{}, p)), "i000: b c | i001: | i002: a d e f", "pins, one of them to the draining one")
}

func TestPrimary_Subsets(t *testing.T) {
	p := placement.Problem{Workloads: workloads("a", "b", "c"), Instances: fleet(3), Can: func(i, w int) bool { return i > 0 || w == 0 }, Pinned: []int{placement.None, placement.None, 2}}
	equal(t, placed(p, must(t, placement.Primary{}, p)), "i000: a | i001: b | i002: c", "declared by some, and a pin")
	p.Instances[0].Eligible = false
	equal(t, placed(p, must(t, placement.Primary{}, p)), "i000: | i001: a b | i002: c", "cordoned before it had any")
	p.Current = []int{0, placement.None, placement.None}
	equal(t, placed(p, must(t, placement.Primary{}, p)), "i000: a | i001: b | i002: c", "cordoned after it had one")
}
