package fsm

import (
	"iter"
	"strings"

	"github.com/tidwall/btree"
)

// tree is an ordered copy-on-write map. The zero value is empty.
//
// Values are stored as any. A btree.Map per value type would be compiled again in every
// importing package, which takes longer than compiling most of those packages.
type tree[V any] struct{ m btree.Map[string, any] }

// degree is half the usual B-tree degree. The first entry after a View copies every node on
// its path, so smaller nodes save more than the deeper tree costs.
const degree = 16

func newTree[V any]() *tree[V] { return &tree[V]{*btree.NewMap[string, any](degree)} }

// leaseTree does not store any: every grant copies some of its nodes, and they would be a
// third larger.
type leaseTree = btree.Map[string, *Lease]

func newLeaseTree() *leaseTree { return btree.NewMap[string, *Lease](degree) }

// IsoCopy returns an independent copy in constant time.
func (t *tree[V]) IsoCopy() *tree[V] { return &tree[V]{*t.m.IsoCopy()} }

func (t *tree[V]) Len() int { return t.m.Len() }

func (t *tree[V]) Get(key string) (V, bool) { return typed[V](t.m.Get(key)) }

// Set and Delete return the previous value.
func (t *tree[V]) Set(key string, v V) (V, bool) { return typed[V](t.m.Set(key, v)) }
func (t *tree[V]) Delete(key string) (V, bool)   { return typed[V](t.m.Delete(key)) }

// Scan yields all entries in order. Ascend and Descend start at a key.
func (t *tree[V]) Scan(yield func(string, V) bool) { t.m.Scan(untyped(yield)) }

func (t *tree[V]) Ascend(from string, yield func(string, V) bool) { t.m.Ascend(from, untyped(yield)) }

func (t *tree[V]) Descend(from string, yield func(string, V) bool) { t.m.Descend(from, untyped(yield)) }

// page yields, in order, the values whose key has the prefix and is greater than after.
func (t *tree[V]) page(prefix, after string) iter.Seq[V] {
	return func(yield func(V) bool) {
		t.Ascend(max(prefix, after), func(key string, v V) bool {
			return strings.HasPrefix(key, prefix) && (key == after && after != "" || yield(v))
		})
	}
}

// Keys and Values return ordered copies, so the caller may modify the tree while iterating.
func (t *tree[V]) Keys() []string { return t.m.Keys() }

func (t *tree[V]) Values() []V {
	values := make([]V, 0, t.Len())
	for _, v := range t.m.Scan {
		values = append(values, v.(V))
	}
	return values
}

// cursor looks up ascending keys that share a prefix. It is faster than Get if the map has few
// other keys between them.
type cursor[V any] struct {
	iter   btree.MapIter[string, V]
	prefix string
	valid  bool // iter is at an entry
}

func newCursor[V any](m *btree.Map[string, V], prefix string) cursor[V] {
	c := cursor[V]{iter: m.Iter(), prefix: prefix}
	c.valid = c.iter.Seek(prefix)
	return c
}

// get returns the value of prefix+name, or the zero value. name must be greater than in the last call.
func (c *cursor[V]) get(name string) (value V) {
	for c.valid {
		at, within := strings.CutPrefix(c.iter.Key(), c.prefix)
		if within && at == name {
			value = c.iter.Value()
			c.valid = c.iter.Next()
			break
		}
		if !within || at > name {
			break
		}
		c.valid = c.iter.Seek(c.prefix + name)
	}
	return value
}

func typed[V any](v any, found bool) (V, bool) {
	value, _ := v.(V)
	return value, found
}

func untyped[V any](yield func(string, V) bool) func(string, any) bool {
	return func(key string, v any) bool { return yield(key, v.(V)) }
}
