package transport

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"runtime/debug"
	"sync"
	"time"
)

const (
	// maxCalls is the most concurrent calls that a client makes on one connection.
	maxCalls = 1024
	// maxServed is the most concurrent handlers per connection. It exceeds maxCalls because
	// handlers of cancelled calls may still be running.
	maxServed = 2 * maxCalls
	// maxCallBytes bounds the total size of the requests being served on one connection.
	maxCallBytes = 8 * MaxBody
	// serverIdle is how long the server keeps a connection without calls. Clients normally
	// close theirs much earlier.
	serverIdle = 5 * clientIdle
)

// serverConn is the serving end of an RPC connection.
type serverConn struct {
	t    *Transport
	peer Identity
	out  *outbox

	mu      sync.Mutex
	running map[uint64]*serverCall // guarded by mu, like the fields below
	bytes   int
	used    bool // since the last idle check
	idle    *time.Timer
}

// serveConn serves a connection until it closes.
func (t *Transport) serveConn(s *stream) {
	c := &serverConn{t: t, peer: s.peer, out: newOutbox(s), running: map[uint64]*serverCall{}, used: true}
	c.mu.Lock()
	c.idle = time.AfterFunc(serverIdle, c.checkIdle)
	c.mu.Unlock()
	t.tasks.Go(c.out.run)
	err := c.read(s)
	c.out.fail(err)
	c.mu.Lock()
	c.idle.Stop()
	running := c.running
	c.running = nil
	c.mu.Unlock()
	for _, in := range running {
		in.cancel(context.Canceled, true)
	}
	if errors.Is(err, errFrame) {
		t.log.Warn("rpc connection closed: protocol violation by the peer", "error", err, "peer", s.peer.NodeID, "remote", s.RemoteAddr().String())
	}
}

func (c *serverConn) checkIdle() {
	c.mu.Lock()
	idle := !c.used && len(c.running) == 0
	c.used = false
	if !idle && c.running != nil {
		c.idle.Reset(serverIdle)
	}
	c.mu.Unlock()
	if idle {
		c.out.fail(errIdle)
	}
}

func (c *serverConn) read(conn net.Conn) error {
	r := bufio.NewReaderSize(conn, readAhead)
	for {
		f, err := readFrame(r)
		if err != nil {
			return err
		}
		switch f.kind {
		case frameRequest:
			c.start(f)
		case frameCancel:
			c.mu.Lock()
			in := c.running[f.call]
			c.mu.Unlock()
			if in != nil {
				in.cancel(context.Canceled, true)
			}
		case framePing:
			c.signal(f.call, framePong)
		case frameVoid, framePong:
		default:
			return fmt.Errorf("%w: type %d at the serving end", errFrame, f.kind)
		}
	}
}

// signal sends a frame without a body. It sends nothing if the outbox is full, because the
// queued frames already show that this node is alive.
func (c *serverConn) signal(call uint64, kind frameType) {
	c.out.mu.Lock()
	if c.out.err == nil && len(c.out.buf) < outboxLimit {
		c.out.buf = appendSignal(c.out.buf, call, kind)
	}
	c.out.mu.Unlock()
	c.out.wakeWriter()
}

// start runs the handler for a request on its own goroutine.
func (c *serverConn) start(f frame) {
	in := &serverCall{conn: c, call: f.call, method: f.method, body: f.body}
	if f.limit > 0 {
		in.deadline = time.Now().Add(f.limit)
	}
	h := c.t.rpc.handler.Load()
	c.mu.Lock()
	c.used = true
	refuse := c.admissionError(f, h)
	if refuse == nil {
		c.running[f.call] = in
		c.out.others.Store(int32(len(c.running)))
		c.bytes += len(f.body)
		c.t.rpc.handlers.Add(1)
	}
	c.mu.Unlock()
	if refuse != nil {
		c.reject(f.call, refuse)
		return
	}
	go in.run(*h)
}

// admissionError returns why a call cannot be started, or nil. Called with c.mu held.
func (c *serverConn) admissionError(f frame, h *Handler) *RPCError {
	switch {
	case h == nil || c.t.ctx.Err() != nil:
		return &RPCError{Code: CodeNotServing, Message: fmt.Sprintf("node %s is not serving calls", c.t.cfg.Identity().NodeID)}
	case c.running[f.call] != nil:
		return &RPCError{Code: CodeBusy, Message: fmt.Sprintf("call %d is already being served", f.call)}
	case len(c.running) >= maxServed, c.bytes+len(f.body) > maxCallBytes && len(c.running) > 0:
		return &RPCError{Code: CodeBusy, Message: fmt.Sprintf("too many concurrent calls: this connection is serving %d calls with %d bytes", len(c.running), c.bytes)}
	}
	return nil
}

// reject sends the error for a call that was not started. It never blocks.
func (c *serverConn) reject(call uint64, e *RPCError) {
	c.out.mu.Lock()
	full := len(c.out.buf) >= 2*outboxLimit
	if c.out.err == nil && !full {
		c.out.buf = appendFailure(c.out.buf, call, e)
	}
	c.out.mu.Unlock()
	if full { // the peer keeps sending but does not read
		c.out.fail(fmt.Errorf("%w: the peer sends calls but does not read the responses", errFrame))
		return
	}
	c.out.wakeWriter()
}

// run calls the handler and sends its response.
func (c *serverCall) run(h Handler) {
	conn := c.conn
	defer conn.t.rpc.handlers.Done()
	response, failure := c.invoke(h)
	wanted := c.finish()
	conn.mu.Lock()
	if conn.running != nil {
		delete(conn.running, c.call)
		conn.out.others.Store(int32(len(conn.running)))
		conn.bytes -= len(c.body)
	}
	conn.mu.Unlock()
	if !wanted {
		return
	}
	if failure == nil && len(response) > MaxBody {
		failure = &RPCError{Code: CodeTooLarge, Message: fmt.Sprintf("the response has %d bytes, at most %d fit", len(response), MaxBody)}
	}
	if failure != nil && len(failure.Detail) > MaxBody-maxMessage {
		failure = &RPCError{Code: failure.Code, Message: failure.Message}
	}
	out := conn.out
	if out.lock(context.Background()) != nil { // returns when the connection closes
		return
	}
	if failure != nil {
		out.buf = appendFailure(out.buf, c.call, failure)
	} else {
		out.buf = appendResponse(out.buf, c.call, response)
	}
	out.mu.Unlock()
	out.wakeWriter()
	if notify := conn.t.cfg.Answered; notify != nil {
		notify(c.method)
	}
}

// invoke calls the handler. It logs a panic with its stack and converts it to an error.
func (c *serverCall) invoke(h Handler) (response []byte, failure *RPCError) {
	t := c.conn.t
	defer func() {
		if p := recover(); p != nil {
			t.log.Error("handler panicked", "method", c.method, "peer", c.conn.peer.NodeID, "panic", fmt.Sprint(p), "stack", string(debug.Stack()))
			response, failure = nil, &RPCError{Code: CodePanic, Message: fmt.Sprintf("handler of method %d panicked: %v", c.method, p)}
		}
	}()
	response, err := h(c, c.conn.peer, c.method, c.body)
	if err != nil {
		return nil, failureOf(err)
	}
	return response, nil
}

// errIdle is the cause of closing an unused connection.
var errIdle = errors.New("connection was idle")

var _ io.Closer = (*Transport)(nil)
