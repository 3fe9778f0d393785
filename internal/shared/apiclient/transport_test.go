package apiclient

import (
	"context"
	"crypto/tls"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
)

// proxyKind describes the protocols of a proxy.
type proxyKind struct {
	alpn  []string
	alert bool // it refuses a handshake that does not offer h2
	http1 bool // it serves HTTP/1.1
}

var (
	bothProtocols  = proxyKind{alpn: []string{"h2", "http/1.1"}, http1: true}
	onlyHTTP1      = proxyKind{alpn: []string{"http/1.1"}, http1: true}
	withoutALPN    = proxyKind{http1: true}
	onlyHTTP2      = proxyKind{alpn: []string{"h2"}}
	onlyHTTP2Alert = proxyKind{alpn: []string{"h2"}, alert: true}
)

// tlsProxy echoes requests, except for those to /abort, /hang and /stream.
type tlsProxy struct {
	*httptest.Server
	client               *Client
	kind                 atomic.Pointer[proxyKind]
	handshakes, requests atomic.Int64
	hanging, closed      chan string // the client addresses of connections
}

type echo struct{ Proto, Conn, Body string }

func startTLSProxy(t *testing.T, kind proxyKind) *tlsProxy {
	p := &tlsProxy{hanging: make(chan string, 1), closed: make(chan string, 100)}
	p.kind.Store(&kind)
	p.Server = httptest.NewUnstartedServer(p)
	p.Config.ErrorLog = log.New(io.Discard, "", 0)
	p.Config.ConnState = func(c net.Conn, state http.ConnState) {
		if state == http.StateClosed {
			p.closed <- c.RemoteAddr().String()
		}
	}
	p.TLS = &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		p.handshakes.Add(1)
		cfg := &tls.Config{Certificates: p.TLS.Certificates, NextProtos: p.kind.Load().alpn}
		if p.kind.Load().alert && !slices.Contains(hello.SupportedProtos, "h2") {
			cfg.NextProtos = []string{"other"} // with h2, crypto/tls sends no alert
		}
		return cfg, nil
	}}
	p.StartTLS()
	t.Cleanup(p.Close)
	var err error
	p.client, err = New(p.URL, fileWith(t, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: p.Certificate().Raw})).Name())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.client.HTTP.CloseIdleConnections)
	return p
}

func (p *tlsProxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	p.requests.Add(1)
	body, _ := io.ReadAll(r.Body)
	switch {
	case r.URL.Path == "/abort", r.ProtoMajor == 1 && !p.kind.Load().http1:
		panic(http.ErrAbortHandler)
	case r.URL.Path == "/stream":
		fmt.Fprintln(w, r.RemoteAddr)
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	case r.URL.Path == "/hang":
		p.hanging <- r.RemoteAddr
		<-r.Context().Done()
	default:
		fmt.Fprintf(w, `{"proto":%q,"conn":%q,"body":%q}`, r.Proto, r.RemoteAddr, body)
	}
}

func fileWith(t *testing.T, content []byte) *os.File {
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, content, 0o600); err != nil {
		t.Fatal(err)
	}
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	return f
}

// post sends a request that must succeed.
func (p *tlsProxy) post(t *testing.T, body any) (got echo) {
	t.Helper()
	if _, err := p.client.Do(t.Context(), Request{Method: "POST", Path: "/", Body: body}, &got); err != nil {
		t.Fatal(err)
	}
	return got
}

func (p *tlsProxy) awaitClose(conn string) {
	for <-p.closed != conn {
	}
}

func maybeSent(err error) bool {
	e, ok := errors.AsType[*UnreachableError](err)
	return ok && e.Sent
}

func TestProtocolChoice(t *testing.T) {
	for _, tc := range []struct {
		kind       proxyKind
		proto      string
		handshakes int64 // for two connections
	}{
		{bothProtocols, "HTTP/1.1", 2},
		{onlyHTTP1, "HTTP/1.1", 2},
		{withoutALPN, "HTTP/1.1", 3},
		{onlyHTTP2, "HTTP/2.0", 3},
		{onlyHTTP2Alert, "HTTP/2.0", 3},
	} {
		p := startTLSProxy(t, tc.kind)
		for _, body := range []any{fileWith(t, []byte("7")), 7} { // a file can be sent only once
			got := p.post(t, body)
			if got.Proto != tc.proto || got.Body != "7" {
				t.Errorf("%+v: the proxy got %+v", tc, got)
			}
			p.client.HTTP.CloseIdleConnections()
			p.awaitClose(got.Conn)
		}
		if p.requests.Load() != 2 || p.handshakes.Load() != tc.handshakes {
			t.Errorf("%+v: %d requests and %d handshakes", tc, p.requests.Load(), p.handshakes.Load())
		}
	}
}

func TestProtocolChoice_FollowsTheProxy(t *testing.T) {
	p := startTLSProxy(t, onlyHTTP1)
	for i, kind := range []proxyKind{onlyHTTP1, onlyHTTP2, withoutALPN, onlyHTTP2Alert, onlyHTTP1, bothProtocols, onlyHTTP2Alert} {
		p.kind.Store(&kind)
		p.client.HTTP.CloseIdleConnections()
		if got := p.post(t, nil); (got.Proto == "HTTP/1.1") != kind.http1 {
			t.Errorf("step %d: the client used %s with %+v", i, got.Proto, kind)
		}
	}
}

// The last proxy agrees to HTTP/1.1 but does not serve it, so only a later request can succeed.
func TestSentRequestIsNotRepeated(t *testing.T) {
	for _, kind := range []proxyKind{bothProtocols, withoutALPN, onlyHTTP2, onlyHTTP2Alert, {alpn: bothProtocols.alpn}} {
		p := startTLSProxy(t, kind)
		_, err := p.client.Do(t.Context(), Request{Method: "POST", Path: "/abort", Body: 7}, nil)
		if !maybeSent(err) || p.requests.Load() != 1 {
			t.Errorf("%+v: %d requests, error %v", kind, p.requests.Load(), err)
		}
		p.post(t, nil)
	}
}

func TestHTTP2_UntrustedCertificate(t *testing.T) {
	_, err := connectTo(t, startTLSProxy(t, onlyHTTP2Alert).URL).Do(t.Context(), Request{}, nil)
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); !ok || maybeSent(err) {
		t.Errorf("got %v", err)
	}
}

func TestHTTP2_HungConnectionIsNeitherSharedNorKept(t *testing.T) {
	p := startTLSProxy(t, onlyHTTP2)
	conn := p.post(t, nil).Conn
	ctx, cancel := context.WithCancelCause(t.Context())
	failed := make(chan error, 1)
	go func() { _, err := p.client.Do(ctx, Request{Path: "/hang"}, nil); failed <- err }()
	if <-p.hanging != conn {
		t.Error("the idle connection was not reused")
	}
	if p.post(t, nil).Conn == conn {
		t.Error("a request shares the hung connection")
	}
	cancel(io.ErrNoProgress)
	if err := <-failed; !errors.Is(err, io.ErrNoProgress) || !maybeSent(err) {
		t.Errorf("got %v", err)
	}
	p.awaitClose(conn)
}

func TestHTTP2_StreamHasItsOwnConnection(t *testing.T) {
	p := startTLSProxy(t, onlyHTTP2)
	resp, err := p.client.Forward(t.Context(), httptest.NewRequest("GET", "/stream", nil), nil)
	if err != nil {
		t.Fatal(err)
	}
	var conn string
	if _, err := fmt.Fscanln(resp.Body, &conn); err != nil || p.post(t, nil).Conn == conn {
		t.Fatalf("the stream on %s has failed or shares its connection: %v", conn, err)
	}
	resp.Body.Close()
	p.awaitClose(conn)
}
