package route

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/internal/base/cancelcause"
	"github.com/miwnode/miwnode/internal/base/stall"
	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// slowDrain is how long requests in flight may delay a handover before that is logged.
const slowDrain = 10 * time.Second

var errDraining = cancelcause.New("the key is moving to another replica")

// server passes requests to a handler under one lease.
type server struct {
	router   *Router
	lease    *coord.Lease
	handler  http.Handler
	requests context.Context // cancelled when all requests must end
	streams  context.Context // also cancelled when the lease starts draining
	hijacked sync.Map        // of *hijackedConn that are open
	progress *stall.Server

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
	progress, end := coord.BeginServing(l)
	defer end()
	return r.serveShard(ctx, l, handler, progress)
}

// serve runs one server.
func (r *Router) serve(ctx context.Context, l *coord.Lease, handler http.Handler, progress *stall.Server, retire retirement) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(l.Context(), func() { cancel(context.Cause(l.Context())) })()
	streams, endStreams := context.WithCancelCause(ctx)
	defer endStreams(nil)

	s := &server{router: r, lease: l, handler: handler, requests: ctx, streams: streams, progress: progress}
	if _, taken := r.servers.LoadOrStore(l.Key(), s); taken {
		return fmt.Errorf("serve %q: the key is being served already: combine the handlers in an http.ServeMux", l.Key())
	}
	defer r.servers.CompareAndDelete(l.Key(), s)
	r.serving.Send()
	r.checkOwnURL()
	select {
	case <-l.Draining():
		endStreams(errDraining)
	case <-retire.due:
		retire.replace()
		endStreams(errShardsChanged)
	case <-ctx.Done():
	}
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	slow := time.AfterFunc(slowDrain, func() {
		if current, _ := r.servers.Load(l.Key()); current != s {
			return // its successor takes the new requests
		}
		r.warn("requests in flight delay the handover, and new requests wait", l.Key(), errors.New("make slow handlers return when the lease is draining"))
	})
	s.inFlight.Wait()
	slow.Stop()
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
	if w := newRPC(w, req); w != nil {
		s.serveRPC(w, req)
		return true
	}
	defer s.inFlight.Done()
	c, req := s.newCall(w, req)
	defer c.finish()
	defer removeFormFiles(req, req.MultipartForm)
	s.handler.ServeHTTP(c, req)

	// A handler whose context ends assumes that its client has gone, and just returns. The client
	// must not take that for a success.
	switch {
	case s.requests.Err() == nil || c.stream:
	case !c.started:
		s.warnCancelled()
		badGateway(w, req)
	case c.startedInTime:
		s.router.warn("a response was cut off because its lease has ended or the drain has timed out", s.lease.Key(), context.Cause(s.requests))
		abort(w, req)
	}
	return true
}

func (s *server) warnCancelled() {
	s.router.warn("a request was cancelled because its lease has ended or the drain has timed out", s.lease.Key(), context.Cause(s.requests))
}
