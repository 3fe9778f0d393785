package transport

import (
	"context"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/platform/runqueue"
)

const (
	// outboxLimit is the number of buffered bytes at which senders block.
	outboxLimit = 1 << 20
	// keepBuffer is the largest buffer an idle connection keeps.
	keepBuffer = 64 << 10
	// writeTimeout closes a connection on which a write of up to writeChunk bytes blocks for
	// this long.
	writeTimeout = 10 * time.Second
	writeChunk   = 256 << 10
)

// outbox buffers the outgoing frames of one connection. A single goroutine writes them in
// batches.
type outbox struct {
	conn   net.Conn
	dead   chan struct{} // closed when err is set
	others atomic.Int32  // calls in flight besides the one that wakes the writer

	mu    sync.Mutex
	buf   []byte        // not written yet; guarded by mu, like the fields below
	batch uint64        // number of the batch that buf will become
	room  chan struct{} // closed when the writer takes buf; nil if no sender is blocked
	wake  chan struct{} // size 1
	err   error
}

func newOutbox(c net.Conn) *outbox {
	return &outbox{conn: c, dead: make(chan struct{}), batch: 1, wake: make(chan struct{}, 1)}
}

// wakeWriter wakes the writer after frames have been appended.
func (o *outbox) wakeWriter() {
	syncutil.Notify(o.wake)
}

// lock waits until there is room for a frame. It returns with o.mu held unless it returns an
// error.
func (o *outbox) lock(ctx context.Context) error {
	o.mu.Lock()
	for o.err == nil && len(o.buf) >= outboxLimit {
		if o.room == nil {
			o.room = make(chan struct{})
		}
		room := o.room
		o.mu.Unlock()
		select {
		case <-room:
		case <-o.dead:
		case <-ctx.Done():
			return ctx.Err()
		}
		o.mu.Lock()
	}
	if o.err != nil {
		defer o.mu.Unlock()
		return o.err
	}
	return nil
}

// fail closes the connection with err. It reports whether this was the first failure.
func (o *outbox) fail(err error) bool {
	o.mu.Lock()
	first := o.err == nil
	if first {
		o.err = err
		o.buf = nil
		close(o.dead)
	}
	o.mu.Unlock()
	if first {
		_ = o.conn.Close() // err is the error that matters
	}
	return first
}

// run writes until the connection fails.
func (o *outbox) run() {
	var spare []byte
	var deadline time.Time
	for {
		select {
		case <-o.wake:
		case <-o.dead:
			return
		}
		if o.others.Load() > 0 && !runqueue.Long() {
			// On a busy connection, let other callers append first, for fewer and larger
			// writes. A single call is not delayed, and neither is one that would wait behind a
			// busy application.
			runtime.Gosched()
		}
		o.mu.Lock()
		if o.err != nil {
			o.mu.Unlock()
			return
		}
		out := o.buf
		o.buf = spare[:0]
		o.batch++
		if o.room != nil {
			close(o.room)
			o.room = nil
		}
		o.mu.Unlock()

		for p := out; len(p) > 0; {
			// Updating the deadline for every write would cost as much as writing a small
			// batch.
			if now := time.Now(); deadline.Sub(now) < writeTimeout/2 {
				deadline = now.Add(writeTimeout)
				if err := o.conn.SetWriteDeadline(deadline); err != nil {
					o.fail(err)
					return
				}
			}
			n := min(len(p), writeChunk)
			if _, err := o.conn.Write(p[:n]); err != nil {
				o.fail(err)
				return
			}
			p = p[n:]
		}
		if spare = out; cap(spare) > keepBuffer {
			spare = nil
		}
	}
}
