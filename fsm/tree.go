package fsm

import "github.com/tidwall/btree"

// tree is a map in the order of its keys that is copied on write. The zero value is empty.
//
// Its values are kept as any: a btree.Map for each type of them would be compiled
// anew in every package that imports this one, which takes longer than most of those do.
type tree[V any] struct{ m btree.Map[string, any] }

// degree of the trees. The entry after a View copies each node on its way, so
// that nodes of half the usual size cost less than the deeper tree does.
const degree = 16

func newTree[V any]() *tree[V] { return &tree[V]{*btree.NewMap[string, any](degree)} }

// leaseTree is the exception: each grant copies some of its nodes, which any would make a third larger.
type leaseTree = btree.Map[string, *Lease]

func newLeaseTree() *leaseTree { return btree.NewMap[string, *Lease](degree) }

// IsoCopy takes constant time; later changes of either don't show in the other.
func (t *tree[V]) IsoCopy() *tree[V] { return &tree[V]{*t.m.IsoCopy()} }

func (t *tree[V]) Len() int { return t.m.Len() }

func (t *tree[V]) Get(key string) (V, bool) { return typed[V](t.m.Get(key)) }

// Set and Delete return what was there.
func (t *tree[V]) Set(key string, v V) (V, bool) { return typed[V](t.m.Set(key, v)) }
func (t *tree[V]) Delete(key string) (V, bool)   { return typed[V](t.m.Delete(key)) }

// Scan yields all in order, Ascend those from a key on, Descend those from a key back.
func (t *tree[V]) Scan(yield func(string, V) bool) { t.m.Scan(untyped(yield)) }

func (t *tree[V]) Ascend(from string, yield func(string, V) bool) { t.m.Ascend(from, untyped(yield)) }

func (t *tree[V]) Descend(from string, yield func(string, V) bool) { t.m.Descend(from, untyped(yield)) }

// Keys and Values are copies, in order: the tree may be changed while they are read.
func (t *tree[V]) Keys() []string { return t.m.Keys() }

func (t *tree[V]) Values() []V {
	values := make([]V, 0, t.Len())
	for _, v := range t.m.Scan {
		values = append(values, v.(V))
	}
	return values
}

func typed[V any](v any, found bool) (V, bool) {
	value, _ := v.(V)
	return value, found
}

func untyped[V any](yield func(string, V) bool) func(string, any) bool {
	return func(key string, v any) bool { return yield(key, v.(V)) }
}
