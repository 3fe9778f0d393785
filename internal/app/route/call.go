package route

import (
	"bufio"
	"context"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/base/stall"
)

// abortGrace is how long a cancelled request may still use its connection. After that, a handler
// that is blocked on a slow client is interrupted, because the process exits if work outlives a lost
// lease by the stop budget.
const abortGrace = 50 * time.Millisecond

// call is one request in flight. As its ResponseWriter, it notices when the response begins and
// whether it is a stream without an end.
type call struct {
	http.ResponseWriter
	server *server
	method string
	outer  context.Context // of the request that Route got
	ctx    context.Context
	cancel context.CancelCauseFunc

	progress    *stall.Request
	multiplexed bool // the client uses HTTP/2 or later

	// Only the handler changes these.
	started       bool // the response has begun
	startedInTime bool // it began before the request was cancelled, and so may be incomplete
	stream        bool
	unwatch       func() bool

	mu       sync.Mutex
	conn     net.Conn // set once it is hijacked
	finished bool
}

// newCall returns a call that ends with the server's requests, and the request for its handler.
func (s *server) newCall(w http.ResponseWriter, req *http.Request) (*call, *http.Request) {
	ctx, cancel := context.WithCancelCause(req.Context())
	c := &call{ResponseWriter: w, server: s, method: req.Method, multiplexed: req.ProtoMajor > 1, outer: req.Context(), ctx: ctx, cancel: cancel}
	c.progress = s.progress.Begin()
	c.abortWith(s.requests)
	return c, req.WithContext(ctx)
}

// isEventStream reports whether a response is a subscription to server-sent events. The response to
// a POST is expected to end by itself.
func isEventStream(method string, response http.Header) bool {
	return method == http.MethodGet && strings.HasPrefix(response.Get("Content-Type"), "text/event-stream")
}

// abortWith ends the request when ctx is done, in place of the context of an earlier call.
func (c *call) abortWith(ctx context.Context) {
	if c.unwatch != nil {
		c.unwatch()
	}
	c.unwatch = context.AfterFunc(ctx, func() { c.abort(context.Cause(ctx)) })
}

// abort ends the request.
func (c *call) abort(cause error) {
	if w, ok := c.ResponseWriter.(*rpc); ok {
		w.cut(cause) // before the handler can respond to the cancellation
	}
	c.cancel(cause)
	time.AfterFunc(abortGrace, c.interrupt)
}

// interrupt makes the reads and writes of a handler that is still running fail.
func (c *call) interrupt() {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.finished:
	case c.conn != nil:
		_ = c.conn.Close()
	default:
		defer func() { _ = recover() }() // HTTP/2 panics if the request has finished
		w := c.ResponseWriter
		if c.outer.Err() == nil { // otherwise a wrapper may hide a writer whose request has finished
			w = innermost(w)
		}
		control := http.NewResponseController(w)
		_ = control.SetReadDeadline(time.Now())
		if !c.awaitsStatus() {
			_ = control.SetWriteDeadline(time.Now())
		}
	}
}

// awaitsStatus reports whether an interrupted response must stay open for rpc.finish. That of HTTP/1 must
// not, because a read deadline cancels all later requests on its connection.
func (c *call) awaitsStatus() bool {
	w, ok := c.ResponseWriter.(*rpc)
	return ok && c.multiplexed && !w.mayBlock()
}

func (c *call) finish() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.finished = true
	c.progress.End()
	c.unwatch()
	c.cancel(nil)
}

// start is called whenever the handler writes to the response.
func (c *call) start() {
	if c.started {
		return
	}
	c.started, c.startedInTime = true, c.server.requests.Err() == nil
	if isEventStream(c.method, c.Header()) {
		c.becomeStream()
	}
}

func (c *call) becomeStream() {
	c.stream = true
	c.progress.MarkStream()
	c.abortWith(c.server.streams)
}

func (c *call) WriteHeader(status int) {
	if status >= http.StatusOK {
		c.start()
	}
	c.ResponseWriter.WriteHeader(status)
}

func (c *call) Write(p []byte) (int, error) {
	c.start()
	return c.ResponseWriter.Write(p)
}

func (c *call) Flush() { _ = c.FlushError() }

func (c *call) FlushError() error {
	c.start()
	return http.NewResponseController(c.ResponseWriter).Flush()
}

// CloseNotify is deprecated, but Gin's streams panic without it.
func (c *call) CloseNotify() <-chan bool {
	closed := make(chan bool, 1)
	context.AfterFunc(c.ctx, func() { closed <- true })
	return closed
}

// WriteHeaderNow is a method of Gin's ResponseWriter, which WebSocket libraries call before Hijack.
func (c *call) WriteHeaderNow() {
	for w := c.ResponseWriter; w != nil; w = unwrap(w) {
		if deferred, ok := w.(interface{ WriteHeaderNow() }); ok {
			deferred.WriteHeaderNow()
		}
	}
}

func (c *call) Unwrap() http.ResponseWriter { return c.ResponseWriter }

func (c *call) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, rw, err := http.NewResponseController(c.ResponseWriter).Hijack()
	if err != nil {
		return nil, nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.conn, c.started = &hijackedConn{conn, c.server}, true
	c.server.hijacked.Store(c.conn, nil)
	c.becomeStream()
	return c.conn, rw, nil
}

// hijackedConn is a connection that the server closes when it stops, unless it is closed before.
type hijackedConn struct {
	net.Conn
	server *server
}

func (c *hijackedConn) CloseWrite() error { return closeWrite(c.Conn) }

func (c *hijackedConn) Close() error {
	c.server.hijacked.Delete(c)
	return c.Conn.Close()
}
