package api

import (
	"context"
	"net"
	"net/http"
	"testing"
)

// Routes returns the method and path of every route.
func Routes() (all []string) {
	for _, rt := range routes {
		all = append(all, rt.method+" "+rt.path)
	}
	return all
}

// LimitedServer returns the HTTP server of one listener of a Server.
func LimitedServer(t *testing.T, n Node, opts ...Option) *http.Server {
	return (&Server{log: noLogger, base: t.Context()}).server(newHandler(n, append(opts, WithInsecure())))
}

// ServeInMemory runs server until the test ends, and returns a function that connects to it.
func ServeInMemory(t *testing.T, server *http.Server) (dial func(ctx context.Context, network, addr string) (net.Conn, error)) {
	l := make(pipeListener)
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() { server.Close() })
	return func(context.Context, string, string) (net.Conn, error) {
		client, conn := net.Pipe()
		l <- conn
		return client, nil
	}
}

// WithLocalUser gives a Server's check of every connection the result err.
func WithLocalUser(err error) Option {
	return func(h *handler) { h.checkUser = func(_, _ net.Addr) error { return err } }
}
