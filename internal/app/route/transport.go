package route

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"time"
)

// This file manages the HTTP connections to other replicas.

// forwarder sends requests to other replicas.
type forwarder struct {
	r         *Router
	transport *http.Transport
}

// peerKey is the context key of the peer to which a request is sent.
type peerKey struct{}

func newForwarder(r *Router, tlsConfig *tls.Config) *forwarder {
	t := &http.Transport{
		DialContext: r.dial, TLSClientConfig: tlsConfig.Clone(), TLSHandshakeTimeout: dialTimeout,
		IdleConnTimeout: idleTimeout, MaxIdleConnsPerHost: 256, DisableCompression: true, ExpectContinueTimeout: continueTimeout,
	}
	if t.TLSClientConfig != nil {
		t.TLSClientConfig.NextProtos = nil // an upgrade needs HTTP/1.1
	}
	context.AfterFunc(r.stopped, t.CloseIdleConnections)
	r.node.HandleCalls(r.answer)
	return &forwarder{r, t}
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
