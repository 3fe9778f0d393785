package transport

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"time"
)

// clientIdle is how long a connection without calls stays open.
const clientIdle = time.Minute

// The low slotBits bits of a call number are its slot index. The rest is a counter.
const slotBits = 10

var _ = [1]struct{}{}[maxCalls-1<<slotBits]

// slot holds the state of one outgoing call. Its channel is reused, so that calls do not
// allocate.
type slot struct {
	call    uint64 // 0 = free
	batch   uint64 // the outbox batch that holds the request
	at      int    // offset of the request in that batch
	done    chan struct{}
	kind    frameType
	body    []byte
	failure *RPCError
}

// slotTable holds the slots of one connection.
type slotTable struct {
	all    []*slot
	free   []uint16
	freed  chan struct{} // closed when a slot is freed; nil if no call is waiting
	active int
	count  uint64 // total calls so far
}

// take reserves a slot and assigns it a new call number. If all slots are in use, it returns a
// channel that is closed when one is freed.
func (t *slotTable) take() (int, <-chan struct{}) {
	i := len(t.all)
	switch n := len(t.free); {
	case n > 0:
		i = int(t.free[n-1])
		t.free = t.free[:n-1]
	case i < maxCalls:
		t.all = append(t.all, &slot{done: make(chan struct{}, 1)})
	default:
		if t.freed == nil {
			t.freed = make(chan struct{})
		}
		return 0, t.freed
	}
	t.active++
	t.count++
	t.all[i].call = t.count<<slotBits | uint64(i)
	return i, nil
}

// put frees a slot whose channel is empty.
func (t *slotTable) put(i int) {
	s := t.all[i]
	s.call, s.body, s.failure = 0, nil, nil
	t.free = append(t.free, uint16(i))
	t.active--
	t.wake()
}

// wake wakes the calls that are waiting for a slot.
func (t *slotTable) wake() {
	if t.freed != nil {
		close(t.freed)
		t.freed = nil
	}
}

// clientConn is the calling end of an RPC connection.
type clientConn struct {
	t        *Transport
	s        *stream
	out      *outbox
	onClose  func()      // called when the connection closes, possibly more than once
	unusable atomic.Bool // failed or retired

	// Guarded by out.mu.
	slots    slotTable
	liveness liveness
	retired  bool // accepts no new calls and closes after the last one
}

func newClientConn(t *Transport, s *stream, onClose func()) *clientConn {
	c := &clientConn{t: t, s: s, out: newOutbox(s), onClose: onClose}
	c.out.mu.Lock()
	c.liveness = liveness{tick: t.cfg.PeerTimeout / maxSilentChecks, idleFrom: time.Now(), timer: time.AfterFunc(clientIdle, c.checkLiveness)}
	c.out.mu.Unlock()
	t.tasks.Go(c.out.run)
	t.tasks.Go(func() { c.close(c.read()) })
	return c
}

// clustersKnown reports whether both ends had a cluster ID during the handshake. If not, a
// later handshake may reveal more.
func (c *clientConn) clustersKnown() bool {
	return c.s.self.ClusterID != "" && c.s.peer.ClusterID != ""
}

// usable reports whether new calls may use the connection.
func (c *clientConn) usable(self Identity) bool {
	return !c.unusable.Load() && c.s.self.ClusterID == self.ClusterID
}

// close closes the connection and fails all its calls.
func (c *clientConn) close(err error) {
	c.unusable.Store(true)
	c.out.fail(err)
	c.out.mu.Lock()
	c.liveness.timer.Stop()
	c.slots.wake()
	c.out.mu.Unlock()
	// Calls in flight are woken by out.dead.
	c.onClose()
}

// retire closes the connection once its last call has finished.
func (c *clientConn) retire() {
	c.unusable.Store(true)
	c.out.mu.Lock()
	c.retired = true
	last := c.slots.active == 0
	c.out.mu.Unlock()
	if last {
		c.close(errIdle)
	}
}

func (c *clientConn) read() error {
	r := bufio.NewReaderSize(c.s, readAhead)
	for {
		f, err := readFrame(r)
		if err != nil {
			return err
		}
		var failure *RPCError
		switch f.kind {
		case frameResponse, framePong, frameVoid:
		case frameFailure:
			if failure, err = decodeFailure(f.body); err != nil {
				return err
			}
		default:
			return fmt.Errorf("%w: type %d at the calling end", errFrame, f.kind)
		}
		c.out.mu.Lock()
		c.liveness.frameReceived()
		if f.kind == frameResponse || f.kind == frameFailure {
			if i := int(f.call & (1<<slotBits - 1)); i < len(c.slots.all) && c.slots.all[i].call == f.call {
				s := c.slots.all[i]
				s.call = 0
				s.kind, s.body, s.failure = f.kind, f.body, failure
				s.done <- struct{}{} // never blocks: a slot's channel is drained before the slot is freed
			}
		}
		c.out.mu.Unlock()
	}
}

// take reserves a slot. It returns with out.mu held unless it returns an error.
func (c *clientConn) take(ctx context.Context) (int, error) {
	for {
		if err := c.out.lock(ctx); err != nil {
			return 0, err
		}
		if c.retired {
			c.out.mu.Unlock()
			return 0, errIdle
		}
		i, freed := c.slots.take()
		if freed == nil {
			return i, nil
		}
		c.out.mu.Unlock()
		select {
		case <-freed:
		case <-ctx.Done():
			return 0, ctx.Err()
		}
	}
}

// put frees a slot. Called with out.mu held.
func (c *clientConn) put(i int) {
	c.slots.put(i)
	if c.slots.active == 0 {
		c.liveness.idleFrom = time.Now()
	}
}

// call sends one request and waits for the response. A *staleError means that the connection
// closed before anything was sent.
func (c *clientConn) call(ctx context.Context, m Method, body []byte) ([]byte, error) {
	i, err := c.take(ctx)
	if err != nil {
		if ctx.Err() != nil {
			return nil, notSent(contextError(ctx))
		}
		return nil, &staleError{err}
	}
	s := c.slots.all[i]
	var limit time.Duration
	if d, ok := ctx.Deadline(); ok {
		if limit = time.Until(d); limit <= 0 {
			c.put(i)
			c.out.mu.Unlock()
			return nil, notSent(context.DeadlineExceeded)
		}
	}
	c.out.others.Store(int32(c.slots.active - 1))
	s.batch, s.at = c.out.batch, len(c.out.buf)
	c.out.buf = appendRequest(c.out.buf, s.call, m, limit, body)
	c.liveness.requestSent()
	c.out.mu.Unlock()
	c.out.wakeWriter()

	select {
	case <-s.done:
		return c.takeResponse(i)
	case <-ctx.Done():
		return c.cancelCall(ctx, i)
	case <-c.out.dead:
		return c.failCall(i)
	}
}

// takeResponse returns the response in a slot whose channel has been drained, and frees the
// slot.
func (c *clientConn) takeResponse(i int) ([]byte, error) {
	c.out.mu.Lock()
	s := c.slots.all[i]
	body, failure := s.body, s.failure
	c.put(i)
	last := c.retired && c.slots.active == 0
	c.out.mu.Unlock()
	if last {
		c.close(errIdle)
	}
	if failure != nil {
		return nil, failure
	}
	return body, nil
}

// cancelCall withdraws a request that has not been written yet, or else sends a cancel frame.
func (c *clientConn) cancelCall(ctx context.Context, i int) ([]byte, error) {
	c.out.mu.Lock()
	s := c.slots.all[i]
	if s.call == 0 { // the response has arrived in the meantime
		c.out.mu.Unlock()
		<-s.done
		return c.takeResponse(i)
	}
	err := contextError(ctx)
	switch {
	case c.out.err != nil:
		if s.batch == c.out.batch {
			err = notSent(err)
		}
	case s.batch == c.out.batch: // not written yet
		c.out.buf[s.at+lengthSize+headSize-1] = byte(frameVoid)
		err = notSent(err)
	default:
		c.out.buf = appendSignal(c.out.buf, s.call, frameCancel)
	}
	c.put(i)
	last := c.retired && c.slots.active == 0
	c.out.mu.Unlock()
	if last {
		c.close(errIdle)
	}
	c.out.wakeWriter()
	return nil, err
}

// failCall fails a call whose connection has closed.
func (c *clientConn) failCall(i int) ([]byte, error) {
	c.out.mu.Lock()
	s := c.slots.all[i]
	if s.call == 0 { // the response arrived first
		c.out.mu.Unlock()
		<-s.done
		return c.takeResponse(i)
	}
	err := c.out.err
	unsent := s.batch == c.out.batch
	c.put(i)
	c.out.mu.Unlock()
	if unsent {
		return nil, &staleError{err}
	}
	if errors.Is(err, io.EOF) {
		err = errors.New("closed by the peer")
	}
	if c.t.ctx.Err() != nil {
		err = ErrClosed
	}
	return nil, fmt.Errorf("%w: %w", ErrConnLost, err)
}

// contextError returns an error that matches both ctx.Err() and the cause of ctx.
func contextError(ctx context.Context) error {
	err, cause := ctx.Err(), context.Cause(ctx)
	if errors.Is(cause, err) {
		return cause
	}
	return fmt.Errorf("%w: %w", err, cause)
}

// staleError means that a connection closed before the request was written, so the call can be
// retried on another one.
type staleError struct{ err error }

func (e *staleError) Error() string        { return e.err.Error() }
func (e *staleError) Unwrap() error        { return e.err }
func (e *staleError) Is(target error) bool { return target == ErrNotSent }
