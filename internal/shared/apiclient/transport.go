package apiclient

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	maxIdleConns = 64 // for each host and protocol
	idleTimeout  = time.Minute
	// handshakeTimeout limits a TLS handshake, which continues if its request gets another connection.
	handshakeTimeout = 10 * time.Second
)

// fallbackTransport uses HTTP/1.1, or HTTP/2 if a server does not agree to that in the TLS
// handshake. The choice is made for each connection, before a request is written to it.
//
// It does not leave HTTP/2 to http.Transport, which puts all requests on one connection, keeps that
// after they have timed out, and repeats some that the server has reset. One dead connection would
// then stop all keep-alives. Here, as with HTTP/1.1, a connection carries one request at a time
// and is reused only after a complete response.
type fallbackTransport struct {
	http1 *http.Transport // its DialTLSContext is dialTLS
	roots *x509.CertPool  // nil for those of the system
	// offerHTTP2 makes the next handshake offer both protocols, without trying HTTP/1.1 alone first.
	offerHTTP2 atomic.Bool

	mu   sync.Mutex
	idle map[string][]*http.ClientConn // HTTP/2 connections by origin, most recently used last
}

// http2Error passes an HTTP/2 connection from dialTLS to RoundTrip. If its request no longer needs
// the connection, that closes after idleTimeout.
type http2Error struct{ conn *http.ClientConn }

func (http2Error) Error() string { return "the server closed the connection and now requires HTTP/2" }

func (t *fallbackTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if conn := t.takeIdle(origin(r)); conn != nil {
		return t.sendHTTP2(conn, r)
	}
	var connected, reused atomic.Bool
	first := r.WithContext(httptrace.WithClientTrace(r.Context(), &httptrace.ClientTrace{GotConn: func(info httptrace.GotConnInfo) {
		connected.Store(true)
		reused.Store(info.Reused)
	}}))
	if r.Body != nil && r.GetBody == nil { // closing a body in memory has no effect
		first.Body = requestBody{r.Body, &connected}
	}
	resp, err := t.http1.RoundTrip(first)
	if connected.Load() { // the request may have been sent, so it must not be repeated
		if err != nil && !reused.Load() && r.Context().Err() == nil {
			t.offerHTTP2.Store(true) // some proxies agree to HTTP/1.1 but do not serve it
		}
		return resp, err
	}
	if e, ok := errors.AsType[http2Error](err); ok {
		return t.sendHTTP2(e.conn, r)
	}
	if r.Body != nil {
		r.Body.Close()
	}
	return resp, err
}

// dialTLS returns a connection for HTTP/1.1, or an http2Error.
func (t *fallbackTransport) dialTLS(ctx context.Context, _, addr string) (net.Conn, error) {
	if !t.offerHTTP2.Load() {
		conn, err := t.handshake(ctx, addr, "http/1.1")
		if err == nil {
			if conn.ConnectionState().NegotiatedProtocol != "" {
				return conn, nil
			}
			conn.Close() // the server either has only HTTP/2 or does not negotiate
		} else if e, ok := errors.AsType[*net.OpError](err); !ok || e.Op != "remote error" { // not a TLS alert
			return nil, err
		}
	}
	conn, err := t.handshake(ctx, addr, "http/1.1", "h2")
	if err != nil {
		return nil, err
	}
	protocol := conn.ConnectionState().NegotiatedProtocol
	t.offerHTTP2.Store(protocol != "http/1.1")
	if protocol != "h2" {
		return conn, nil
	}
	http2 := &http.Transport{
		ForceAttemptHTTP2: true, IdleConnTimeout: idleTimeout,
		DialTLSContext: func(context.Context, string, string) (net.Conn, error) { return conn, nil },
	}
	client, err := http2.NewClientConn(ctx, "https", addr)
	if err != nil {
		conn.Close()
		return nil, err
	}
	return nil, http2Error{client}
}

// handshake connects to addr and offers the protocols.
func (t *fallbackTransport) handshake(ctx context.Context, addr string, protocols ...string) (*tls.Conn, error) {
	raw, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, handshakeTimeout, fmt.Errorf("TLS handshake: %w", os.ErrDeadlineExceeded))
	defer cancel()
	host, _, _ := net.SplitHostPort(addr) // the dial has checked it
	conn := tls.Client(raw, &tls.Config{ServerName: host, RootCAs: t.roots, NextProtos: protocols, MinVersion: tls.VersionTLS12})
	if err := conn.HandshakeContext(ctx); err != nil {
		raw.Close()
		return nil, cmp.Or(context.Cause(ctx), err)
	}
	return conn, nil
}

func (t *fallbackTransport) sendHTTP2(conn *http.ClientConn, r *http.Request) (*http.Response, error) {
	if trace := httptrace.ContextClientTrace(r.Context()); trace != nil && trace.WroteHeaders != nil {
		trace.WroteHeaders() // a cancelled RoundTrip can return before it has reported the write
	}
	resp, err := conn.RoundTrip(r)
	if err != nil {
		conn.Close()
		if cause := context.Cause(r.Context()); cause != nil {
			return nil, cause
		}
		t.offerHTTP2.Store(false) // the server may have changed
		return nil, err
	}
	body := &responseBody{ReadCloser: resp.Body, ctx: r.Context()}
	body.release = sync.OnceFunc(func() {
		if !body.complete.Load() || !t.putIdle(origin(r), conn) {
			conn.Close()
		}
	})
	resp.Body = body
	return resp, nil
}

func origin(r *http.Request) string { return r.URL.Scheme + "://" + r.URL.Host }

// takeIdle returns an HTTP/2 connection that accepts a request, or nil.
func (t *fallbackTransport) takeIdle(origin string) *http.ClientConn {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i, conn := range slices.Backward(t.idle[origin]) {
		t.idle[origin] = t.idle[origin][:i]
		if conn.Reserve() == nil {
			return conn
		}
		conn.Close()
	}
	return nil
}

// putIdle keeps conn for another request, and reports whether there was room for it.
func (t *fallbackTransport) putIdle(origin string, conn *http.ClientConn) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.idle[origin]) == maxIdleConns {
		return false
	}
	t.idle[origin] = append(t.idle[origin], conn)
	return true
}

func (t *fallbackTransport) CloseIdleConnections() {
	t.http1.CloseIdleConnections()
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, conns := range t.idle {
		for _, conn := range conns {
			conn.Close()
		}
	}
	clear(t.idle)
}

// requestBody stays open for HTTP/2 if its request gets no connection for HTTP/1.1.
type requestBody struct {
	io.ReadCloser
	connected *atomic.Bool
}

func (b requestBody) Close() error {
	if !b.connected.Load() {
		return nil
	}
	return b.ReadCloser.Close()
}

// responseBody releases its HTTP/2 connection when it is closed.
type responseBody struct {
	io.ReadCloser
	ctx      context.Context // of the request
	complete atomic.Bool
	release  func()
}

func (b *responseBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if err == io.EOF {
		b.complete.Store(true)
	} else if err != nil {
		err = cmp.Or(context.Cause(b.ctx), err)
	}
	return n, err
}

func (b *responseBody) Close() error {
	defer b.release()
	return b.ReadCloser.Close()
}
