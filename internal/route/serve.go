package route

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/internal/syncutil"
)

// abortGrace is how long a cancelled request may still use its connection. After that, a handler
// that is blocked on a slow client is interrupted, because the process exits if work outlives a lost
// lease by the stop budget.
const abortGrace = 50 * time.Millisecond

var errDraining = errors.New("the key is moving to another replica")

// server passes requests to a handler under one lease.
type server struct {
	lease    *coord.Lease
	handler  http.Handler
	requests context.Context // cancelled when all requests must end
	streams  context.Context // also cancelled when the lease starts draining
	hijacked sync.Map        // of *hijackedConn that are open

	mu       sync.Mutex
	closed   bool
	inFlight sync.WaitGroup
}

// Serve implements miwnode.Serve.
func Serve(ctx context.Context, l *coord.Lease, handler http.Handler) error {
	if l == nil || handler == nil {
		return errors.New("serve: the lease or the handler is nil")
	}
	r, ok := l.Context().Value(routerKey{}).(*Router)
	if !ok {
		return fmt.Errorf("serve %q: the lease does not belong to an App: use one from its declared work or from App.Acquire", l.Key())
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(l.Context(), func() { cancel(context.Cause(l.Context())) })()
	streams, endStreams := context.WithCancelCause(ctx)
	defer endStreams(nil)

	s := &server{lease: l, handler: handler, requests: ctx, streams: streams}
	if _, taken := r.servers.LoadOrStore(l.Key(), s); taken {
		return fmt.Errorf("serve %q: the key is being served already: combine the handlers in an http.ServeMux", l.Key())
	}
	defer r.servers.Delete(l.Key())
	r.serving.Send()
	select {
	case <-l.Draining():
		endStreams(errDraining)
	case <-ctx.Done():
	}
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.inFlight.Wait()
	for conn := range s.hijacked.Range { // their handlers have left them to other goroutines
		_ = conn.(*hijackedConn).Close()
	}
	if err := context.Cause(l.Context()); err != nil {
		return err
	}
	return context.Cause(ctx)
}

// admit counts a request as in flight, unless the lease no longer allows one.
func (s *server) admit() bool {
	if s.requests.Err() != nil || syncutil.IsClosed(s.lease.Draining()) || !s.lease.Valid() {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.closed {
		s.inFlight.Add(1)
	}
	return !s.closed
}

// serve calls the handler and returns true, unless the server admits no further request.
func (s *server) serve(w http.ResponseWriter, req *http.Request) bool {
	if !s.admit() {
		return false
	}
	defer s.inFlight.Done()
	ctx, cancel := context.WithCancelCause(req.Context())
	c := &call{ResponseWriter: w, server: s, cancel: cancel}
	defer c.finish()
	if wantsEvents(req) {
		c.abortWith(s.streams)
	} else {
		c.abortWith(s.requests)
	}
	if req.Header["Upgrade"] != nil {
		w = c // other requests keep all the optional interfaces of their writer
	}
	s.handler.ServeHTTP(w, req.WithContext(ctx))
	return true
}

// wantsEvents reports whether req asks for a stream of server-sent events.
func wantsEvents(req *http.Request) bool {
	accept := req.Header["Accept"]
	return req.Method == http.MethodGet && len(accept) == 1 && accept[0] == "text/event-stream"
}

// call is one request in flight. As a ResponseWriter, it notices when its connection is hijacked.
type call struct {
	http.ResponseWriter
	server *server
	cancel context.CancelCauseFunc

	mu       sync.Mutex
	unwatch  func() bool
	conn     net.Conn // set once it is hijacked
	finished bool
}

// abortWith ends the request when ctx is done, in place of the context of an earlier call.
func (c *call) abortWith(ctx context.Context) {
	if c.unwatch != nil {
		c.unwatch()
	}
	c.unwatch = context.AfterFunc(ctx, func() {
		c.cancel(context.Cause(ctx))
		time.AfterFunc(abortGrace, c.interrupt)
	})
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
		control := http.NewResponseController(c.ResponseWriter)
		_, _ = control.SetReadDeadline(time.Now()), control.SetWriteDeadline(time.Now()) // a middleware may hide them
	}
}

func (c *call) finish() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.finished = true
	c.unwatch()
	c.cancel(nil)
}

func (c *call) Unwrap() http.ResponseWriter { return c.ResponseWriter }

func (c *call) Flush() { _ = http.NewResponseController(c.ResponseWriter).Flush() }

func (c *call) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, rw, err := http.NewResponseController(c.ResponseWriter).Hijack()
	if err != nil {
		return nil, nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.conn = &hijackedConn{conn, c.server}
	c.server.hijacked.Store(c.conn, nil)
	c.abortWith(c.server.streams)
	return c.conn, rw, nil
}

// hijackedConn is a connection that the server closes when it stops, unless it is closed before.
type hijackedConn struct {
	net.Conn
	server *server
}

func (c *hijackedConn) Close() error {
	c.server.hijacked.Delete(c)
	return c.Conn.Close()
}
