package route

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"time"
)

// This file manages the HTTP connections to other replicas.

var errContextReplaced = errors.New("RouteConfig.WrapTransport has replaced the context of the request: derive the new context from it")

// forwarder sends requests to other replicas.
type forwarder struct {
	r         *Router
	transport http.RoundTripper
}

// peerKey is the context key of the peer to which a request is sent.
type peerKey struct{}

func newForwarder(r *Router, config Config) *forwarder {
	f := &forwarder{r, &transports{http1: r.newTransport(config.TLS)}}
	if config.WrapTransport != nil {
		f.transport = config.WrapTransport(f.transport)
	}
	r.node.HandleCalls(r.answer)
	return f
}

// transports is what Config.WrapTransport wraps.
type transports struct {
	http1 *http.Transport
}

func (t *transports) RoundTrip(out *http.Request) (*http.Response, error) {
	if out.Context().Value(peerKey{}) == nil {
		return nil, errContextReplaced
	}
	return t.http1.RoundTrip(out)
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
	context.AfterFunc(r.stopped, t.CloseIdleConnections)
	return t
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
	return &peerConn{conn, closed, onClose}, nil
}

// peerConn is a connection that tells when the transport has closed it.
type peerConn struct {
	net.Conn
	closed  context.Context
	onClose context.CancelFunc
}

func (c *peerConn) CloseWrite() error { return closeWrite(c.Conn) }

func (c *peerConn) Close() error {
	defer c.onClose()
	return c.Conn.Close()
}
