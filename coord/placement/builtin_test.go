package placement_test

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/miwnode/miwnode/coord/placement"
)

func TestAssigners(t *testing.T) {
	t.Run("balanced_slices_evenly_in_join_order", func(t *testing.T) {
		p := placement.Problem{Workloads: workloads("d", "b", "c", "a"), Instances: []placement.InstanceInfo{joined("second", 2), joined("first", 1)}}
		equal(t, placed(p, must(t, placement.Balanced{}, p)), "first: a b | second: c d", "slices")
	})
	t.Run("balanced_gives_the_remainder_to_earlier_instances", func(t *testing.T) {
		p := placement.Problem{Workloads: workloads("a", "b", "c", "d", "e"), Instances: []placement.InstanceInfo{joined("first", 1), joined("second", 2)}}
		equal(t, placed(p, must(t, placement.Balanced{}, p)), "first: a b c | second: d e", "slices")
		p = placement.Problem{Workloads: workloads("a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k"), Instances: fleet(4)}
		equal(t, placed(p, must(t, placement.Balanced{}, p)), "i000: a b c | i001: d e f | i002: g h i | i003: j k", "slices of 11 over 4")
	})
	t.Run("balanced_gives_nothing_to_a_missing_instance", func(t *testing.T) {
		p := placement.Problem{Workloads: workloads("a", "b"), Instances: []placement.InstanceInfo{joined("first", 1)}}
		a := must(t, placement.Balanced{}, p)
		equal(t, keysOf(p, a, "first"), "a b", "of the one that is there")
		equal(t, keysOf(p, a, "missing"), "", "of the one that is not")
		p.Instances = nil
		equal(t, placed(p, must(t, placement.Balanced{}, p)), "nobody: a b", "without instances")
	})
	t.Run("balanced_fewer_workloads_than_instances_or_none", func(t *testing.T) {
		p := placement.Problem{Workloads: workloads("a", "b"), Instances: fleet(4)}
		equal(t, placed(p, must(t, placement.Balanced{}, p)), "i000: a | i001: b | i002: | i003:", "two for four")
		p.Workloads = nil
		equal(t, placed(p, must(t, placement.Balanced{}, p)), "i000: | i001: | i002: | i003:", "none for four")
	})
	t.Run("balanced_orders_by_join_time_not_ID", func(t *testing.T) {
		p := placement.Problem{Workloads: workloads("a", "b", "c", "d"), Instances: []placement.InstanceInfo{joined("aaa", 20), joined("zzz", 10)}}
		equal(t, placed(p, must(t, placement.Balanced{}, p)), "zzz: a b | aaa: c d", "slices")
	})
	t.Run("balanced_breaks_ties_by_ID", func(t *testing.T) {
		// By byte, so capitals come before all small letters in every language.
		p := placement.Problem{Workloads: workloads("b", "B", "a", "A", "é", "z"), Instances: []placement.InstanceInfo{joined("b", 7), joined("a", 7), joined("B", 7)}}
		equal(t, placed(p, must(t, placement.Balanced{}, p)), "B: A B | a: a b | b: z é", "slices")
		p.Instances[0].Position, p.Instances[1].Position, p.Instances[2].Position = 1, 2, 3
		equal(t, placed(p, must(t, placement.Balanced{}, p)), "b: A B | a: a b | B: z é", "by the position in the entry")
	})
	t.Run("balanced_ignores_duplicates_and_input_order", func(t *testing.T) {
		p := placement.Problem{Workloads: workloads("a", "b", "c", "d"), Instances: []placement.InstanceInfo{joined("x", 1), joined("y", 2), joined("x", 1), joined("x", 9)}}
		equal(t, keysOf(p, must(t, placement.Balanced{}, p), "x"), "a b", "of x, who is there three times")
		equal(t, keysOf(p, must(t, placement.Balanced{}, p), "y"), "c d", "of y")
		rng := rand.New(rand.NewPCG(67, 1))
		for range 500 {
			p := placement.Problem{Workloads: numbered(rng.IntN(40)), Instances: fleet(1 + rng.IntN(12))}
			want := byID(p, must(t, placement.Balanced{}, p))
			q := shuffled(rng, p)
			if got := byID(q, must(t, placement.Balanced{}, q)); !maps.Equal(got, want) {
				t.Fatalf("got %v, want %v", got, want)
			}
		}
	})
	t.Run("balanced_covers_all_disjoint_and_even", func(t *testing.T) {
		rng := rand.New(rand.NewPCG(68, 1))
		for range 3000 {
			w, n := rng.IntN(300), 1+rng.IntN(30)
			p := shuffled(rng, placement.Problem{Workloads: numbered(w), Instances: fleet(n)})
			a := must(t, placement.Balanced{}, p)
			// One owner each is the shape of the answer; that somebody has it is not.
			if slices.Contains(a, placement.None) {
				t.Fatalf("%d over %d: %v", w, n, a)
			}
			inOrder := make([]int, 0, n)
			for _, i := range p.JoinOrder() {
				inOrder = append(inOrder, counts(p, a)[i])
			}
			if n > 0 && (slices.Max(inOrder)-slices.Min(inOrder) > 1 || !slices.IsSortedFunc(inOrder, func(x, y int) int { return y - x })) {
				t.Fatalf("%d over %d: %v", w, n, inOrder)
			}
			// Contiguous: owners by key, in join order, never go back.
			last := uint64(0)
			for _, k := range p.KeyOrder() {
				if r := p.Instances[a[k]].JoinedRevision; r < last {
					t.Fatalf("%d over %d is not contiguous", w, n)
				} else {
					last = r
				}
			}
		}
	})
	t.Run("sticky_one_join_moves_at_most_its_share", func(t *testing.T) {
		for w := range 120 {
			for n := 1; n <= 14; n++ {
				p := placement.Problem{Workloads: numbered(w), Instances: fleet(n)}
				p.Current = must(t, placement.Sticky{}, p)
				p.Instances = fleet(n + 1)
				a := must(t, placement.Sticky{}, p)
				if got, most := moved(p.Current, a), (w+n)/(n+1); got > most {
					t.Fatalf("%d workloads, %d instances and one more: %d moved, at most %d should", w, n, got, most)
				}
				for k, i := range a {
					if i != p.Current[k] && i != n {
						t.Fatalf("%d workloads, %d instances and one more: %d moved to one that was there", w, n, k)
					}
				}
			}
		}
	})
	t.Run("primary_gives_everything_to_the_earliest_instance", func(t *testing.T) {
		p := placement.Problem{Workloads: workloads("c", "a", "b"), Instances: []placement.InstanceInfo{joined("later", 2), joined("me", 1)}}
		equal(t, keysOf(p, must(t, placement.Primary{}, p), "me"), "a b c", "of the earliest")
	})
	t.Run("primary_gives_nothing_to_later_instances", func(t *testing.T) {
		p := placement.Problem{Workloads: workloads("c", "a", "b"), Instances: []placement.InstanceInfo{joined("earliest", 1), joined("me", 2)}}
		equal(t, keysOf(p, must(t, placement.Primary{}, p), "me"), "", "of the later one")
	})
	t.Run("primary_assigns_nothing_without_instances", func(t *testing.T) {
		p := placement.Problem{Workloads: workloads("a", "b")}
		equal(t, placed(p, must(t, placement.Primary{}, p)), "nobody: a b", "without instances")
		p.Instances = []placement.InstanceInfo{{ID: "drains", Draining: true}}
		equal(t, placed(p, must(t, placement.Primary{}, p)), "drains: | nobody: a b", "with one that drains")
	})
	t.Run("primary_fails_over_to_the_next_earliest", func(t *testing.T) {
		p := placement.Problem{Workloads: workloads("a", "b"), Instances: []placement.InstanceInfo{joined("one", 1), joined("two", 2), joined("three", 3)}}
		a := must(t, placement.Primary{}, p)
		equal(t, placed(p, a), "one: a b | two: | three:", "at first")
		p = without(p, a, 0)
		equal(t, placed(p, must(t, placement.Primary{}, p)), "two: a b | three:", "after the first left")
	})
	t.Run("primary_ignores_a_newcomer_with_a_smaller_ID", func(t *testing.T) {
		p := placement.Problem{Workloads: workloads("a"), Instances: []placement.InstanceInfo{joined("zebra", 1), joined("aardvark", 2)}}
		equal(t, placed(p, must(t, placement.Primary{}, p)), "zebra: a | aardvark:", "primary")
	})
	t.Run("primary_breaks_ties_by_ID", func(t *testing.T) {
		p := placement.Problem{Workloads: workloads("a"), Instances: []placement.InstanceInfo{joined("a", 1), joined("B", 1)}}
		equal(t, placed(p, must(t, placement.Primary{}, p)), "B: a | a:", "primary")
	})
	t.Run("custom_assigner_receives_instances_and_join_times", func(t *testing.T) {
		p := placement.Problem{Workloads: workloads("a", "b"), Instances: []placement.InstanceInfo{joined("one", 1), joined("two", 2)}}
		latest := placement.AssignerFunc(func(p placement.Problem) placement.Assignment {
			order := p.JoinOrder()
			a := make(placement.Assignment, len(p.Workloads))
			for w := range a {
				a[w] = order[len(order)-1]
			}
			return a
		})
		equal(t, placed(p, must(t, latest, p)), "one: | two: a b", "to the latest")
	})
	t.Run("assigners_are_pure", func(t *testing.T) {
		rng := rand.New(rand.NewPCG(71, 1))
		for range 300 {
			p := randomProblem(rng)
			for _, a := range assigners {
				before := p
				before.Current, before.Pinned, before.Avoid = slices.Clone(p.Current), slices.Clone(p.Pinned), slices.Clone(p.Avoid)
				first := a.Assign(p)
				if !slices.Equal(first, a.Assign(p)) {
					t.Fatalf("%v answers differently when it is asked again", a)
				}
				if !slices.Equal(before.Current, p.Current) || !slices.Equal(before.Pinned, p.Pinned) || !slices.Equal(before.Avoid, p.Avoid) {
					t.Fatalf("%v changed its problem", a)
				}
			}
		}
	})
}
