package route

import (
	"io"
	"time"
)

const (
	// aheadBytes and aheadTime limit how much of a body is read before it is passed on.
	aheadBytes = 256 << 10
	aheadTime  = 200 * time.Millisecond
)

// aheadReader is a reader whose beginning can be inspected, even if its source is slow.
type aheadReader struct {
	src     io.Reader
	buf     []byte          // the unread part of storage
	storage []byte          // from newBuffer
	err     error           // what follows buf, if that is known
	pending chan readResult // of a read that has outlasted fill
}

type readResult struct {
	buf []byte
	err error
}

// fill reads into buf for at most the given time.
func (a *aheadReader) fill(limit time.Duration) {
	if limit == 0 {
		return
	}
	timer, results := time.NewTimer(limit), make(chan readResult, 1)
	defer timer.Stop()
	for a.err == nil && len(a.buf) < aheadBytes {
		if len(a.buf) == cap(a.buf) {
			a.reserve(max(len(a.buf)+1, serverBuffer))
		}
		free := a.buf[len(a.buf):cap(a.buf)]
		go func() {
			n, err := a.src.Read(free)
			results <- readResult{free[:n], err}
		}()
		select {
		case r := <-results:
			a.buf, a.err = a.buf[:len(a.buf)+len(r.buf)], r.err
		case <-timer.C:
			a.pending = results
			return
		}
	}
}

// fillTo reads until buf has size bytes or the source ends, however long that takes.
func (a *aheadReader) fillTo(size int) {
	a.reserve(size)
	for n := 0; a.err == nil && len(a.buf) < size; a.buf = a.buf[:len(a.buf)+n] {
		n, a.err = a.src.Read(a.buf[len(a.buf):size])
	}
}

// reserve moves buf to a buffer with room for size bytes.
func (a *aheadReader) reserve(size int) {
	larger := append(newBuffer(size), a.buf...)
	recycle(a.storage)
	a.buf, a.storage = larger, larger
}

// discard empties buf. A stream may stay open for long, and should not keep the storage.
func (a *aheadReader) discard() {
	if a.buf = nil; a.pending == nil {
		recycle(a.storage)
		a.storage = nil
	}
}

func (a *aheadReader) Read(p []byte) (int, error) {
	if len(a.buf) == 0 && a.pending != nil {
		r := <-a.pending
		a.buf, a.err, a.pending = r.buf, r.err, nil
	}
	if len(a.buf) == 0 && a.err == nil {
		a.discard()
		return a.src.Read(p)
	}
	n := copy(p, a.buf)
	if a.buf = a.buf[n:]; len(a.buf) > 0 {
		return n, nil
	}
	a.discard()
	return n, a.err
}
