package fsm

import (
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"strconv"
	"testing"
)

// testTable gives both kinds of tree one interface, with a lease as the value.
type testTable interface {
	Len() int
	Set(string, *Lease) (*Lease, bool)
	Delete(string) (*Lease, bool)
	Scan(func(string, *Lease) bool)
}

// tablesOf finds the trees in a struct by reflection, so that a new table cannot be forgotten.
func tablesOf(v reflect.Value, path string, found map[string]testTable) map[string]testTable {
	switch {
	case v.Type() == reflect.TypeFor[leaseTree]():
		found[path] = (*leaseTree)(v.Addr().UnsafePointer())
	case v.Type() == reflect.TypeFor[anyTree]():
		found[path] = (*tree[*Lease])(v.Addr().UnsafePointer())
	case v.Kind() == reflect.Struct:
		for field, value := range v.Fields() {
			tablesOf(value, path+"."+field.Name, found)
		}
	}
	return found
}

func TestView_IsolatesEveryTable(t *testing.T) {
	all := func(t *tables) map[string]testTable {
		return tablesOf(reflect.ValueOf(t).Elem(), "", map[string]testTable{})
	}
	s := NewState()
	live := all(&s.tables)
	if len(live) < 18 {
		t.Fatalf("found only the tables %v", slices.Sorted(maps.Keys(live)))
	}
	var views []*View
	// Each table is unused, filled, emptied and filled again.
	sizes := []int{0, 100, 101, 0, 1, 0, 0, 200, 0}
	for _, size := range sizes {
		for _, tab := range live {
			for tab.Len() < size {
				tab.Set(strconv.Itoa(tab.Len()), &Lease{})
			}
			for tab.Len() > size {
				tab.Delete(strconv.Itoa(tab.Len() - 1))
			}
		}
		views = append(views, s.View())
	}
	for i, v := range views {
		for name, tab := range all(&v.tables) {
			if got := len(maps.Collect(tab.Scan)); got != sizes[i] || tab.Len() != sizes[i] {
				t.Errorf("table %s of view %d has %d keys and length %d, want %d", name, i, got, tab.Len(), sizes[i])
			}
		}
	}
}

// Originals and copies are written in any order, and each must agree with a map of its own.
func TestTree_CopiesAreIndependent(t *testing.T) {
	clone := func(tab testTable) testTable {
		if leases, ok := tab.(*leaseTree); ok {
			return leases.clone()
		}
		return copyTree(tab.(*tree[*Lease]))
	}
	for _, keys := range []int{2, 40, 3000} {
		rng := rand.New(rand.NewPCG(1, uint64(keys)))
		trees, want := []testTable{&leaseTree{}, newTree[*Lease]()}, []map[string]*Lease{{}, {}}
		for range 100 {
			i := rng.IntN(len(trees))
			trees, want = append(trees, clone(trees[i])), append(want, maps.Clone(want[i]))
			i = rng.IntN(len(trees))
			for range rng.IntN(keys) {
				key := strconv.Itoa(rng.IntN(keys))
				if rng.IntN(2) == 0 {
					want[i][key] = &Lease{}
					trees[i].Set(key, want[i][key])
				} else {
					delete(want[i], key)
					trees[i].Delete(key)
				}
			}
		}
		for i, tab := range trees {
			if got := maps.Collect(tab.Scan); !maps.Equal(got, want[i]) || tab.Len() != len(got) {
				t.Errorf("of %d keys, tree %d has %d and length %d, and differs from its map of %d", keys, i, len(got), tab.Len(), len(want[i]))
			}
		}
	}
}
