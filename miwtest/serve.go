package miwtest

import (
	"context"
	"net"
	"net/http"
)

// servicePort is the port of each node's service URL.
const servicePort = "8080"

// Serve serves handler at the node's service URL on the simulated network, in place of the
// program's HTTP server, so that App.Route on other nodes can forward to it. It returns at once,
// and serves HTTP/1.1 and HTTP/2 until the process ends.
func (n *Node) Serve(handler http.Handler) {
	listener, packets, err := n.host.Listen(net.JoinHostPort(n.host.IP(), servicePort))
	if err != nil {
		if !n.isDead() {
			n.c.t.Errorf("node %d cannot serve HTTP: %v", n.index, err)
		}
		return
	}
	server := &http.Server{Handler: handler, Protocols: new(http.Protocols)}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	go func() { _ = server.Serve(listener) }() // it fails when the process ends
	go func() {
		<-n.dead
		_, _ = server.Close(), packets.Close()
	}()
	n.mu.Lock()
	defer n.mu.Unlock()
	n.server = server
}

// shutdownServer lets the requests in flight finish, as a program does after App.Run.
func (n *Node) shutdownServer() {
	n.mu.Lock()
	server := n.server
	n.mu.Unlock()
	if server != nil {
		ctx, cancel := context.WithTimeout(context.Background(), n.c.timing.DrainTimeout)
		defer cancel()
		_ = server.Shutdown(ctx) // the rest end with the process
	}
}

// Do sends a request to the handler that node i serves, from a host outside the cluster. Only
// the path and the query of its URL count. It may be called from any goroutine in the bubble.
func (c *Cluster) Do(i int, req *http.Request) (*http.Response, error) {
	req = req.Clone(req.Context())
	req.URL.Scheme, req.URL.Host, req.RequestURI = "http", net.JoinHostPort(c.Host(i), servicePort), ""
	transport := &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, addr string) (net.Conn, error) {
		return c.inner.Net.Host("user").DialContext(ctx, addr)
	}}
	return transport.RoundTrip(req)
}
