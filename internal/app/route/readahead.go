package route

import (
	"io"
	"slices"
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
	buf     []byte
	err     error           // what follows buf, if that is known
	pending chan readResult // of a read that has outlasted fill
}

type readResult struct {
	buf []byte
	err error
}

// fill reads into buf for at most the given time.
func (a *aheadReader) fill(limit time.Duration) {
	timer, results := time.NewTimer(limit), make(chan readResult, 1)
	defer timer.Stop()
	for a.err == nil && len(a.buf) < aheadBytes {
		a.buf = slices.Grow(a.buf, 2<<10)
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

func (a *aheadReader) Read(p []byte) (int, error) {
	if len(a.buf) == 0 && a.pending != nil {
		r := <-a.pending
		a.buf, a.err, a.pending = r.buf, r.err, nil
	}
	if len(a.buf) == 0 && a.err == nil {
		return a.src.Read(p)
	}
	n := copy(p, a.buf)
	if a.buf = a.buf[n:]; len(a.buf) > 0 {
		return n, nil
	}
	a.buf = nil // a stream may stay open for long
	return n, a.err
}
