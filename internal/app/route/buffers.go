package route

import (
	"math/bits"
	"sync"
)

// copyBytes is the size of the buffer through which the rest of a body passes.
const copyBytes = 32 << 10

// buffers has at index i unused buffers with a capacity of 1<<i, up to aheadBytes. Allocating and
// collecting a large buffer takes longer than forwarding its content.
var buffers = make([]sync.Pool, bits.Len(aheadBytes))

// newBuffer returns an empty buffer with room for size bytes, rounded up to a power of two.
func newBuffer(size int) []byte {
	i := bits.Len(uint(max(size, 1) - 1))
	if i < len(buffers) {
		if buf, ok := buffers[i].Get().(*[]byte); ok {
			return (*buf)[:0]
		}
	}
	return make([]byte, 0, 1<<i)
}

// recycle gives a result of newBuffer, or nil, to another request. No read or write may still use it.
func recycle(buf []byte) {
	if i := bits.TrailingZeros(uint(cap(buf))); i < len(buffers) {
		buffers[i].Put(new(buf))
	}
}
