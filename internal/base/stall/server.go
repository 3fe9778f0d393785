package stall

import "sync/atomic"

// Server reports the progress of a run that does nothing but serve requests. Such a run makes progress
// while it waits for a request, and with each one that ends. Beside other work a Server reports nothing,
// because that would hide a stall of that work. It is safe for concurrent use.
type Server struct {
	alone func() bool // reports that the run is not known to do anything else

	handlers  atomic.Int64 // that have not returned
	awaited   atomic.Int64 // those of them that do not serve a stream
	completed atomic.Bool  // a request has ended since the previous Take
	otherWork atomic.Bool  // a heartbeat has come from a goroutine that the run does not know; never cleared
}

// Serve makes a Server report to p, until detach is called.
func (p *Pulse) Serve(alone func() bool) (s *Server, detach func()) {
	s = &Server{alone: alone}
	p.server.Store(s)
	return s, func() { p.server.CompareAndSwap(s, nil) }
}

// Request is one call of a handler. It is safe for concurrent use.
type Request struct {
	server  *Server
	settled atomic.Bool // it no longer counts as awaited
}

// Begin records that a handler is called. End must follow.
func (s *Server) Begin() *Request {
	s.handlers.Add(1)
	s.awaited.Add(1)
	return &Request{server: s}
}

// MarkStream records that the request is a stream, whose handler may wait without limit.
func (r *Request) MarkStream() { r.stopAwaiting() }

// End records that the handler has returned.
func (r *Request) End() {
	r.server.completed.Store(true)
	r.stopAwaiting()
	r.server.handlers.Add(-1)
}

func (r *Request) stopAwaiting() {
	if !r.settled.Swap(true) {
		r.server.awaited.Add(-1)
	}
}

func (s *Server) noteBeat() {
	if s.handlers.Load() == 0 && s.alone() {
		s.otherWork.Store(true)
	}
}

// take reports whether the run has made progress since the previous call.
func (s *Server) take() bool {
	idle := s.awaited.Load() == 0
	completed := s.completed.Swap(false)
	return (idle || completed) && !s.otherWork.Load() && s.alone()
}
