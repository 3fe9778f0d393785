package fsm

import (
	"iter"
	"slices"
)

const chunkSize = 256

// ring keeps the last max values. It never writes to memory that a copy can see, so a copy of
// the struct is a snapshot.
type ring[T any] struct {
	chunks []*[chunkSize]T
	skip   int // evicted values at the start of the first chunk
	n      int
	max    int
}

func newRing[T any](limit int) ring[T] { return ring[T]{max: limit} }

func (r *ring[T]) len() int { return r.n }

func (r *ring[T]) full() bool { return r.n == r.max }

func (r *ring[T]) at(i int) *T {
	i += r.skip
	return &r.chunks[i/chunkSize][i%chunkSize]
}

// push appends v, evicting the oldest value if the ring is full. The returned pointer stays
// valid after v is evicted.
func (r *ring[T]) push(v T) *T {
	if r.full() {
		r.pop()
	}
	end := r.skip + r.n
	if end/chunkSize == len(r.chunks) {
		r.chunks = append(r.chunks, new([chunkSize]T))
	}
	p := &r.chunks[end/chunkSize][end%chunkSize]
	*p = v
	r.n++
	return p
}

// pop evicts the oldest value and returns it.
func (r *ring[T]) pop() *T {
	oldest := r.at(0)
	r.n--
	if r.skip++; r.skip == chunkSize {
		r.chunks, r.skip = slices.Clone(r.chunks[1:]), 0 // the former array keeps the chunk alive
	}
	return oldest
}

// editor returns a function like at, whose result may be modified until the ring is next
// copied. It clones each chunk that it touches, once.
func (r *ring[T]) editor() func(i int) *T {
	shared := r.chunks
	r.chunks = slices.Clone(shared)
	return func(i int) *T {
		if c := (i + r.skip) / chunkSize; r.chunks[c] == shared[c] {
			r.chunks[c] = new(*shared[c])
		}
		return r.at(i)
	}
}

// from yields the values from index i on.
func (r *ring[T]) from(i int) iter.Seq[*T] {
	c := *r
	return func(yield func(*T) bool) {
		for ; i < c.n; i++ {
			if !yield(c.at(i)) {
				return
			}
		}
	}
}
