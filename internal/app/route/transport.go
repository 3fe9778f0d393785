package route

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"time"
)

// This file manages the HTTP connections to other replicas.

// alertNoProtocol is how a TLS server rejects all protocols that a client offers.
const alertNoProtocol = tls.AlertError(120)

var (
	errContextReplaced = errors.New("RouteConfig.WrapTransport has replaced the context of the request: derive the new context from it")
	errNoHTTP2         = errors.New("the owner's server does not accept HTTP/2: enable it in http.Server.Protocols on every replica")
)

// forwarder sends requests to other replicas.
type forwarder struct {
	r         *Router
	transport http.RoundTripper
}

// peerKey is the context key of the peer to which a request is sent.
type peerKey struct{}

func newForwarder(r *Router, config Config) *forwarder {
	t := &transports{http1: r.newTransport(config.TLS), http2: r.newHTTP2Transport(config.TLS)}
	context.AfterFunc(r.stopped, t.closeIdleConnections)
	f := &forwarder{r, t}
	if config.WrapTransport != nil {
		f.transport = config.WrapTransport(f.transport)
	}
	r.node.HandleCalls(r.answer)
	return f
}

// transports is what Config.WrapTransport wraps.
type transports struct{ http1, http2 *http.Transport }

func (t *transports) closeIdleConnections() {
	t.http1.CloseIdleConnections()
	t.http2.CloseIdleConnections()
}

func (t *transports) RoundTrip(out *http.Request) (*http.Response, error) {
	switch {
	case out.Context().Value(peerKey{}) == nil:
		return nil, errContextReplaced
	case out.ProtoMajor < 2:
		return t.http1.RoundTrip(out)
	case out.GetBody != nil: // the whole body is in memory, and the receiver reads it at once
		return t.http2.RoundTrip(out)
	}
	// A body that its handler does not read would use up the flow control window of a shared connection,
	// and block the calls of all keys.
	dedicated := t.http2.Clone()
	dedicated.DisableKeepAlives = true
	return dedicated.RoundTrip(out)
}

// newTransport returns a transport for HTTP/1.1. tlsConfig may be nil.
func (r *Router) newTransport(tlsConfig *tls.Config) *http.Transport {
	t := &http.Transport{
		DialContext: r.dial, TLSClientConfig: tlsConfig.Clone(), TLSHandshakeTimeout: dialTimeout,
		IdleConnTimeout: idleTimeout, MaxIdleConnsPerHost: 256, DisableCompression: true, ExpectContinueTimeout: continueTimeout,
	}
	if t.TLSClientConfig != nil {
		t.TLSClientConfig.NextProtos = nil // an upgrade needs HTTP/1.1
	}
	return t
}

// newHTTP2Transport returns a transport that uses only HTTP/2, with or without TLS.
func (r *Router) newHTTP2Transport(tlsConfig *tls.Config) *http.Transport {
	t := r.newTransport(cmp.Or(tlsConfig, new(tls.Config)))
	t.Protocols = new(http.Protocols)
	t.Protocols.SetHTTP2(true)
	t.Protocols.SetUnencryptedHTTP2(true)
	verify := t.TLSClientConfig.VerifyConnection
	t.TLSClientConfig.VerifyConnection = func(state tls.ConnectionState) error {
		switch {
		case state.NegotiatedProtocol != "h2": // the transport would fall back to HTTP/1.1
			return errNoHTTP2
		case verify != nil:
			return verify(state)
		}
		return nil
	}
	return t
}

// lacksHTTP2 reports whether a request has failed because the server has only HTTP/1. conn may be nil.
func lacksHTTP2(conn *peerConn, err error) bool {
	rejected := strings.HasSuffix(err.Error(), alertNoProtocol.Error()) // a received alert has a private type
	return rejected || errors.Is(err, errNoHTTP2) || conn != nil && conn.gotHTTP1.Load()
}

// dial connects to a replica. A replica keeps its address for as long as its node runs. So if the node
// responds after the connection was made, the connection does not lead to a later user of that address.
func (r *Router) dial(ctx context.Context, _, addr string) (net.Conn, error) {
	limit, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	conn, err := r.node.Dial(limit, addr)
	if err != nil {
		return nil, err
	}
	if _, err := r.refresh(ctx, ctx.Value(peerKey{}).(*peer), time.Now()); err != nil {
		_ = conn.Close()
		return nil, err
	}
	closed, onClose := context.WithCancel(context.Background())
	return &peerConn{Conn: conn, closed: closed, onClose: onClose}, nil
}

// peerConn is a connection that tells when the transport has closed it.
type peerConn struct {
	net.Conn
	closed  context.Context
	onClose context.CancelFunc

	began    bool        // bytes have arrived
	gotHTTP1 atomic.Bool // the first were those of an HTTP/1 response
}

func (c *peerConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if n > 0 && !c.began {
		c.began = true
		c.gotHTTP1.Store(bytes.HasPrefix(p[:n], []byte("HTTP/1")))
	}
	return n, err
}

func (c *peerConn) CloseWrite() error { return closeWrite(c.Conn) }

func (c *peerConn) Close() error {
	defer c.onClose()
	return c.Conn.Close()
}
