package route

import (
	"cmp"
	"context"
	"io"
	"net/http"
	"sync"

	"github.com/miwnode/miwnode/internal/base/cancelcause"
)

// This file ends calls of gRPC, gRPC-Web and Connect with the status Unavailable. A caller would get
// Internal for an aborted response, and Canceled from a handler whose context has ended.

var errCut = cancelcause.New("the call has been ended")

// rpc is the ResponseWriter of a call with frames. It can cut the response off between two of them.
type rpc struct {
	http.ResponseWriter
	req        *http.Request
	streaming  context.Context // done once the call is known to be a stream
	markStream context.CancelFunc
	kind       methodKind
	started    bool // the header has been written

	mu      sync.Mutex
	sent    frames
	writing bool
	cause   error // why the response is cut off, or nil
}

// newRPC returns nil for a plain request.
func newRPC(w http.ResponseWriter, req *http.Request) *rpc {
	if protocolOf(req) == plainHTTP {
		return nil
	}
	c := &rpc{ResponseWriter: w, req: req, kind: kindOf(req)}
	c.streaming, c.markStream = context.WithCancel(context.Background())
	if c.kind == streamingMethod {
		c.markStream()
	}
	return c
}

// endStreamWith calls end once streams is done and the call is known to be a stream, unless the
// context of the request is done before.
func (c *rpc) endStreamWith(request, streams context.Context, end func(cause error)) {
	unwatch := context.AfterFunc(streams, func() {
		select {
		case <-c.streaming.Done():
			end(context.Cause(streams))
		case <-request.Done():
		}
	})
	context.AfterFunc(request, func() { unwatch() })
}

// observe takes a second message in either direction as the sign of a stream.
func (c *rpc) observe(f *frames) {
	if c.kind == unknownMethod && f.messages > 1 {
		c.markStream()
	}
}

// watchBody returns a body that observes the messages in body.
func (c *rpc) watchBody(body io.ReadCloser) io.ReadCloser {
	if c.kind != unknownMethod || body == nil {
		return body
	}
	var received frames
	return readCloser{Closer: body, Reader: readFunc(func(p []byte) (int, error) {
		n, err := body.Read(p)
		received.advance(p[:n], false)
		c.observe(&received)
		return n, err
	})}
}

// cut makes all writes after the current frame fail.
func (c *rpc) cut(cause error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.cause == nil {
		c.cause = cause
	}
}

// mayBlock reports whether the writer of a response that has been cut may still wait for the client.
func (c *rpc) mayBlock() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.writing || !c.sent.between()
}

// beginWrite returns how much of p may be written, and errCut if nothing may follow.
func (c *rpc) beginWrite(p []byte) (n int, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.cause != nil && c.sent.between() {
		return 0, errCut
	}
	c.started, c.writing = true, true
	if n = c.sent.advance(p, c.cause != nil); n < len(p) {
		err = errCut
	}
	c.observe(&c.sent)
	return n, err
}

func (c *rpc) endWrite() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.writing = false
}

func (c *rpc) Write(p []byte) (int, error) {
	defer c.endWrite()
	n, cutErr := c.beginWrite(p)
	if n == 0 {
		return 0, cutErr
	}
	n, err := c.ResponseWriter.Write(p[:n])
	return n, cmp.Or(err, cutErr)
}

func (c *rpc) FlushError() error {
	defer c.endWrite()
	if _, err := c.beginWrite(nil); err != nil {
		return err
	}
	return http.NewResponseController(c.ResponseWriter).Flush()
}

func (c *rpc) WriteHeader(status int) {
	c.started = c.started || status >= http.StatusOK
	c.ResponseWriter.WriteHeader(status)
}

func (c *rpc) Unwrap() http.ResponseWriter { return c.ResponseWriter }

// finish gives a response that has been cut the status Unavailable, after its last write. It returns
// false if a frame is incomplete, so that the response must be aborted.
func (c *rpc) finish() (ok bool) {
	c.mu.Lock()
	cause := c.cause
	c.mu.Unlock()
	if cause == nil {
		return true
	}
	s := statusFor(http.StatusBadGateway, "the call has been ended, and may have been processed: "+cause.Error())
	switch p := protocolOf(c.req); {
	case !c.sent.between():
		return false
	case !c.started:
		p.respond(c.ResponseWriter, c.req, s)
	case !c.sent.hasStatus:
		p.finish(c.ResponseWriter, s)
	}
	return true
}

// serveRPC calls the handler for a call that has been admitted.
func (s *server) serveRPC(w *rpc, req *http.Request) {
	func() {
		defer s.inFlight.Done() // before the status is written, which may wait for the client
		c, req := s.newCall(w, req)
		defer c.finish()
		defer context.AfterFunc(w.streaming, c.progress.MarkStream)()
		w.endStreamWith(c.ctx, s.streams, c.abort)
		req.Body = w.watchBody(req.Body)
		s.handler.ServeHTTP(c, req)
		if cause := context.Cause(s.requests); cause != nil {
			if w.cut(cause); w.streaming.Err() == nil {
				s.warnCancelled()
			}
		}
	}()
	if !w.finish() {
		abort(w, req)
	}
}
