package placement_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/coord/placement"
)

// workloads returns workloads with the given keys.
func workloads(keys ...string) (all []placement.WorkloadInfo) {
	for _, k := range keys {
		all = append(all, placement.WorkloadInfo{Key: k})
	}
	return all
}

// numbered are n workloads w0000, w0001, …
func numbered(n int) (all []placement.WorkloadInfo) {
	for i := range n {
		all = append(all, placement.WorkloadInfo{Key: fmt.Sprintf("w%04d", i)})
	}
	return all
}

// joined is an instance that may take anything.
func joined(id string, revision uint64) placement.InstanceInfo {
	return placement.InstanceInfo{ID: id, JoinedRevision: revision, Eligible: true}
}

// fleet are n instances i000, i001, … that joined in this order.
func fleet(n int) (all []placement.InstanceInfo) {
	for i := range n {
		all = append(all, joined(fmt.Sprintf("i%03d", i), uint64(10+i)))
	}
	return all
}

// must calls Place and fails the test on an error.
func must(t testing.TB, a placement.Assigner, p placement.Problem) placement.Assignment {
	t.Helper()
	answer, err := placement.Place(a, p)
	if err != nil {
		t.Fatal(err)
	}
	return answer
}

// keysOf returns the sorted keys assigned to an instance, or "" if it is absent.
func keysOf(p placement.Problem, a placement.Assignment, id string) string {
	var keys []string
	for w, i := range a {
		if i != placement.None && p.Instances[i].ID == id {
			keys = append(keys, p.Workloads[w].Key)
		}
	}
	slices.Sort(keys)
	return strings.Join(keys, " ")
}

// placed formats an assignment as "a: w1 w2 | b: w3", with instances in join order and unowned
// workloads last.
func placed(p placement.Problem, a placement.Assignment) string {
	var parts []string
	for _, i := range p.JoinOrder() {
		id := p.Instances[i].ID
		parts = append(parts, strings.TrimSpace(id+": "+keysOf(p, a, id)))
	}
	var nobody []string
	for _, w := range p.KeyOrder() {
		if a[w] == placement.None {
			nobody = append(nobody, p.Workloads[w].Key)
		}
	}
	if nobody != nil {
		parts = append(parts, "nobody: "+strings.Join(nobody, " "))
	}
	return strings.Join(parts, " | ")
}

// byID returns an assignment in a form that is independent of the input order.
func byID(p placement.Problem, a placement.Assignment) map[string]string {
	m := make(map[string]string, len(a))
	for w, i := range a {
		m[p.Workloads[w].Key] = ""
		if i != placement.None {
			m[p.Workloads[w].Key] = p.Instances[i].ID
		}
	}
	return m
}

// moved counts the workloads that had a live owner and have another now.
func moved(current []int, a placement.Assignment) (n int) {
	for w, i := range current {
		if i != placement.None && a[w] != i {
			n++
		}
	}
	return n
}

// without is the problem after that instance left, with the assignment as it was.
func without(p placement.Problem, a placement.Assignment, gone int) placement.Problem {
	p.Instances = slices.Delete(slices.Clone(p.Instances), gone, gone+1)
	p.Current = slices.Clone(a)
	for w, i := range a {
		switch {
		case i == gone:
			p.Current[w] = placement.None
		case i > gone:
			p.Current[w]--
		}
	}
	return p
}

// counts is how many workloads each instance has.
func counts(p placement.Problem, a placement.Assignment) []int {
	n := make([]int, len(p.Instances))
	for _, i := range a {
		if i != placement.None {
			n[i]++
		}
	}
	return n
}

// loads is the weight each instance has.
func loads(p placement.Problem, a placement.Assignment) []float64 {
	n := make([]float64, len(p.Instances))
	for w, i := range a {
		if i == placement.None {
			continue
		}
		if weight := p.Workloads[w].Weight; weight > 0 {
			n[i] += weight
		} else {
			n[i]++
		}
	}
	return n
}

// shuffled is the same problem in another order.
func shuffled(rng *rand.Rand, p placement.Problem) placement.Problem {
	workloads, instances := rng.Perm(len(p.Workloads)), rng.Perm(len(p.Instances)) // old index by new
	nowAt := make([]int, len(instances))
	for now, old := range instances {
		nowAt[old] = now
	}
	q := placement.Problem{}
	for _, old := range workloads {
		q.Workloads = append(q.Workloads, p.Workloads[old])
	}
	for _, old := range instances {
		q.Instances = append(q.Instances, p.Instances[old])
	}
	reorder := func(wishes []int) (out []int) {
		for _, old := range workloads {
			if wishes == nil {
				return nil
			}
			i := wishes[old]
			if i != placement.None {
				i = nowAt[i]
			}
			out = append(out, i)
		}
		return out
	}
	q.Current, q.Pinned, q.Avoid = reorder(p.Current), reorder(p.Pinned), reorder(p.Avoid)
	if p.Can != nil {
		q.Can = func(i, w int) bool { return p.Can(instances[i], workloads[w]) }
	}
	return q
}

var assigners = []placement.Assigner{placement.Sticky{}, placement.Balanced{}, placement.Primary{}}

func wantErr(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Errorf("got error %v, want %v", got, want)
	}
}

func equal[T comparable](t *testing.T, got, want T, what string) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func equalLines(t *testing.T, got []string, want ...string) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Errorf("got\n\t%q\nwant\n\t%q", got, want)
	}
}
