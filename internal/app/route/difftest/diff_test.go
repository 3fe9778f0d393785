// Package difftest compares requests under a plain http.Server, on the owner of their key, and through
// other replicas. It is a module of its own because it imports chi, Echo, Gin, grpc-go and connect-go.
package difftest

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"net/textproto"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/miwtest"
	"github.com/miwnode/miwnode/transport/memnet"
)

// serverTimeout is the ReadTimeout and the WriteTimeout of all servers.
const serverTimeout = 5 * time.Second

type middleware = func(http.Handler) http.Handler

// scenario is a request and its handler.
type scenario struct {
	name       string
	middleware middleware           // around the handler, or around Route; may be nil
	request    func() *http.Request // the default is a GET
	handler    http.HandlerFunc     // the default is inspect
	only       string               // the protocol, if it needs one
	want       string               // a part of the plain transcript, which shows that the scenario works
	forwarded  string               // a part of the forwarded transcript, if ../DESIGN.md lists a difference
}

// transcript is what the handler and the client have seen.
type transcript struct {
	mu    sync.Mutex
	lines []string
}

var seen transcript

func (t *transcript) add(format string, args ...any) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.lines = append(t.lines, fmt.Sprintf(format, args...))
}

func (t *transcript) take() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	defer func() { t.lines = nil }()
	slices.Sort(t.lines)
	return strings.Join(t.lines, "\n")
}

// swappable is a handler that changes with the scenario.
type swappable struct{ atomic.Pointer[http.Handler] }

func (s *swappable) ServeHTTP(w http.ResponseWriter, r *http.Request) { (*s.Load()).ServeHTTP(w, r) }

// path is one way to the handler.
type path struct {
	name   string
	inner  http.Handler
	outer  swappable
	server *httptest.Server
}

func TestDifferential(t *testing.T) {
	for _, proto := range []string{"HTTP/1.1", "HTTP/2.0"} {
		t.Run(proto, func(t *testing.T) {
			miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
				tmp := t.TempDir()
				t.Setenv("TMPDIR", tmp)
				var handler swappable
				paths := []*path{{name: "plain", inner: &handler}, {name: "owner"}, {name: "forwarded"}}
				routes := []chan http.Handler{make(chan http.Handler, 1), make(chan http.Handler, 1), make(chan http.Handler, 1)}
				c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
					app := n.App()
					if n.Index() == 1 {
						app.Singleton("key", func(ctx context.Context, l *miwnode.Lease) error { return miwnode.Serve(ctx, l, &handler) })
					}
					routes[n.Index()] <- app.Route(func(*http.Request) string { return "key" })
					return app.Run(ctx)
				})
				c.WaitOwner("key")
				for i, p := range paths {
					p.inner = cmp.Or(p.inner, <-routes[i])
					service := newServer(t, c.Net().Host(c.Host(i)), "8080", &p.outer)
					service.Start()
					defer service.Close()
					p.server = newServer(t, c.Net().Host(c.Host(i)), "443", &p.outer)
					p.server.EnableHTTP2, p.server.TLS = proto == "HTTP/2.0", &tls.Config{ClientAuth: tls.RequireAnyClientCert}
					p.server.StartTLS()
					defer p.server.Close()
				}
				scenarios := slices.Concat(requestScenarios(), responseScenarios(), controllerScenarios(), middlewareScenarios(), frameworkScenarios(), pairScenarios())
				for _, s := range scenarios {
					if s.only == "" || s.only == proto {
						compare(t, c, s, &handler, paths)
					}
				}
				checkCutOff(t, c, &handler, paths[1:])
				checkAbandoned(t, c, &handler, paths[1])
				if left, err := os.ReadDir(tmp); len(left) > 0 || err != nil {
					t.Errorf("temporary files remain: %v, %v", left, err)
				}
			})
		})
	}
}

func newServer(t *testing.T, host *memnet.Host, port string, h http.Handler) *httptest.Server {
	listener, packets, err := host.Listen(net.JoinHostPort(host.IP(), port))
	if err != nil {
		t.Fatal(err)
	}
	packets.Close()
	// The HTTP/2 server of Go 1.27 leaves the files of its own request's form, with or without Route.
	// Those of a copy of the request are still Route's to remove.
	cleaning := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if h.ServeHTTP(w, r); r.ProtoMajor == 2 && r.MultipartForm != nil {
			r.MultipartForm.RemoveAll()
		}
	})
	return &httptest.Server{Listener: listener, Config: &http.Server{
		Handler: cleaning, MaxHeaderBytes: 32 << 10, ReadTimeout: serverTimeout, WriteTimeout: serverTimeout, ErrorLog: log.New(io.Discard, "", 0),
		// With a larger window, the client blocks on the network while it holds a mutex, which stops the clock.
		HTTP2: &http.HTTP2Config{MaxReceiveBufferPerStream: 64 << 10},
	}}
}

func compare(t *testing.T, c *miwtest.Cluster, s scenario, handler *swappable, paths []*path) {
	if s.handler == nil {
		s.handler = inspect
	}
	if s.request == nil {
		s.request = request("GET", "/", "")
	}
	var running atomic.Int32
	handler.Store(new(http.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		running.Add(1)
		defer running.Add(-1)
		s.handler(w, r)
	}))))
	for _, p := range paths {
		if p.outer.Store(&p.inner); s.middleware != nil {
			p.outer.Store(new(s.middleware(p.inner)))
		}
	}
	var plain string
	for _, p := range paths {
		send(c, p.server, s.request())
		time.Sleep(10 * time.Millisecond)
		c.Until(time.Minute, "the end of "+s.name, func() bool { return running.Load() == 0 })
		switch got := seen.take(); {
		case p.name == "plain":
			if plain = got; !strings.Contains(got, s.want) {
				t.Errorf("%s, plain: want %q in\n%s", s.name, s.want, got)
			}
		case p.name == "forwarded" && s.forwarded != "":
			if !strings.Contains(got, s.forwarded) || strings.Contains(got, "status 500") && strings.Contains(got, "handler:") {
				t.Errorf("%s, forwarded: want %q, and no handler after a refusal, in\n%s", s.name, s.forwarded, got)
			}
		case got != plain:
			t.Errorf("%s, %s:\n%s\nplain:\n%s", s.name, p.name, without(got, plain), without(plain, got))
		}
	}
}

// checkCutOff revokes the lease during a response, behind the recovery middleware of each framework.
func checkCutOff(t *testing.T, c *miwtest.Cluster, handler *swappable, paths []*path) {
	handler.Store(new(http.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		io.WriteString(w, "half")
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	}))))
	for name, recovery := range recoveries() {
		var clients sync.WaitGroup
		for _, p := range paths {
			p.outer.Store(new(recovery(p.inner)))
			clients.Go(func() { send(c, p.server, request("GET", "/", "")()) })
		}
		time.Sleep(time.Second)
		c.Revoke("key")
		clients.Wait()
		if got := seen.take(); strings.Count(got, `"half", complete false`) != len(paths) {
			t.Errorf("%s: a response that was cut off looks complete:\n%s", name, got)
		}
		c.WaitOwner("key")
	}
}

// checkAbandoned revokes the lease under a handler that a timeout middleware has left running, while its
// connection serves another request.
func checkAbandoned(t *testing.T, c *miwtest.Cluster, handler *swappable, p *path) {
	handler.Store(new(http.Handler(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { time.Sleep(2 * time.Second) }))))
	p.outer.Store(new(http.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == "GET" {
			go p.inner.ServeHTTP(discardingWriter{w}, r)
		} else {
			c.Revoke("key")
		}
		time.Sleep(1500 * time.Millisecond)
	}))))
	client := newClient(c, p.server)
	defer client.CloseIdleConnections()
	for _, method := range []string{"GET", "POST"} {
		resp, err := client.RoundTrip(request(method, "/", "")())
		if err != nil {
			t.Fatalf("%s beside an abandoned handler: %v", method, err)
		}
		resp.Body.Close()
	}
}

type discardingWriter struct{ http.ResponseWriter }

func (discardingWriter) Header() http.Header         { return http.Header{} }
func (discardingWriter) WriteHeader(int)             {}
func (discardingWriter) Write(p []byte) (int, error) { return len(p), nil }

// without returns the lines of a that b lacks.
func without(a, b string) string {
	others := strings.Split(b, "\n")
	return strings.Join(slices.DeleteFunc(strings.Split(a, "\n"), func(line string) bool { return slices.Contains(others, line) }), "\n")
}

func newClient(c *miwtest.Cluster, to *httptest.Server) *http.Transport {
	client := to.Client().Transport.(*http.Transport).Clone()
	client.TLSClientConfig.Certificates, client.DisableCompression, client.ExpectContinueTimeout = to.TLS.Certificates, true, time.Minute
	client.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
		return c.Net().Host("user").DialContext(ctx, to.Listener.Addr().String())
	}
	return client
}

// send adds the response to the transcript.
func send(c *miwtest.Cluster, to *httptest.Server, req *http.Request) {
	client := newClient(c, to)
	defer client.CloseIdleConnections()
	ctx, cancel := context.WithTimeout(req.Context(), 30*time.Second)
	defer cancel()
	began := time.Now()
	resp, err := client.RoundTrip(req.WithContext(httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		Got1xxResponse: func(status int, header textproto.MIMEHeader) error {
			seen.add("client: informational %d %v", status, header)
			return nil
		},
	})))
	if err != nil {
		seen.add("client: no response")
		return
	}
	defer resp.Body.Close()
	seen.add("client: status %d after %v", resp.StatusCode, time.Since(began).Truncate(time.Second))
	if conn, ok := resp.Body.(io.Writer); ok {
		time.Sleep(2 * serverTimeout)
		io.WriteString(conn, "ping\n")
	}
	var body io.Reader = resp.Body
	if resp.Header.Get("Content-Encoding") == "gzip" {
		if decoded, err := gzip.NewReader(body); err == nil {
			body = decoded
		}
	}
	var text bytes.Buffer
	if _, err = io.CopyN(&text, body, 1); err == nil {
		seen.add("client: first byte after %v", time.Since(began).Truncate(time.Second))
		_, err = text.ReadFrom(body)
	}
	if resp.Header["Date"] != nil {
		resp.Header.Set("Date", "set")
	}
	seen.add("client: header %v", resp.Header)
	seen.add("client: body %s, complete %v, trailer %v", summary(text.Bytes()), err == nil || err == io.EOF, resp.Trailer)
	if req.Body == nil {
		seen.add("client: close %v", resp.Close)
	}
}

func summary(b []byte) string {
	if len(b) > 200 {
		return fmt.Sprintf("of %d bytes %.4x", len(b), sha256.Sum256(b))
	}
	return fmt.Sprintf("%q", b)
}
