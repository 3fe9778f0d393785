// The tests of this file sleep only in a bubble.

package apptest

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/miwtest"
)

// message is one frame of gRPC. The tests with real clients are in internal/app/route/difftest.
const message = "\x00\x00\x00\x00\x02hi"

type roundTripFunc func(*http.Request) (*http.Response, error)

func (f roundTripFunc) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// rpcService serves one key on node 0, and takes requests on node 1.
type rpcService struct {
	handler    http.HandlerFunc
	config     miwnode.RouteConfig
	middleware func(http.Handler) http.Handler // on node 1
	serveOwner func(*http.Server, net.Listener) error
}

func (s rpcService) deploy(t *testing.T, c *miwtest.Cluster) {
	c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
		app := n.App()
		server := &http.Server{
			Handler:   app.Route(func(*http.Request) string { return "key" }, func(c *miwnode.RouteConfig) { *c = s.config }),
			Protocols: new(http.Protocols), ErrorLog: log.New(io.Discard, "", 0),
		}
		server.Protocols.SetHTTP1(true)
		server.Protocols.SetUnencryptedHTTP2(true)
		serve := (*http.Server).Serve
		if n.Index() == 0 {
			app.Singleton("key", func(ctx context.Context, l *miwnode.Lease) error { return miwnode.Serve(ctx, l, s.handler) })
			if s.serveOwner != nil {
				serve = s.serveOwner
			}
		} else if s.middleware != nil {
			server.Handler = s.middleware(server.Handler)
		}
		listener, err := listenOn(c, n.Index())
		if err != nil {
			return err
		}
		go serve(server, listener)
		t.Cleanup(func() { server.Close() })
		return app.Run(ctx)
	})
	c.WaitOwner("key")
	c.WaitReady()
}

// post sends a request to a node over HTTP/2.
func post(t *testing.T, c *miwtest.Cluster, node int, path, contentType string, body io.Reader) *http.Response {
	t.Helper()
	client := &http.Transport{Protocols: new(http.Protocols), DisableKeepAlives: true}
	client.Protocols.SetUnencryptedHTTP2(true)
	client.DialContext = func(ctx context.Context, _, addr string) (net.Conn, error) {
		return c.Net().Host("user").DialContext(ctx, addr)
	}
	req, _ := http.NewRequestWithContext(t.Context(), "POST", "http://"+c.Host(node)+":8080"+path, body)
	req.Header.Set("Content-Type", contentType)
	resp, err := client.RoundTrip(req)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { resp.Body.Close() })
	return resp
}

func textOf(resp *http.Response) string {
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		return err.Error()
	}
	return string(text)
}

// listenOn listens at the service URL of a node.
func listenOn(c *miwtest.Cluster, node int) (net.Listener, error) {
	host := c.Net().Host(c.Host(node))
	listener, packets, err := host.Listen(net.JoinHostPort(host.IP(), "8080"))
	if err != nil {
		return nil, err
	}
	return listener, packets.Close()
}

func TestRoute_WrapTransportSeesEveryForwardedRequest(t *testing.T) {
	t.Parallel()
	type traceKey struct{}
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		rpcService{
			handler: func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Header.Get("Trace")) },
			middleware: func(next http.Handler) http.Handler {
				return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					next.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), traceKey{}, "span")))
				})
			},
			config: miwnode.RouteConfig{WrapTransport: func(next http.RoundTripper) http.RoundTripper {
				return roundTripFunc(func(r *http.Request) (*http.Response, error) {
					switch r.URL.Path {
					case "/refused":
						return nil, errors.New("no way")
					case "/answered":
						return &http.Response{StatusCode: 200, Header: http.Header{}, Body: io.NopCloser(strings.NewReader("cached"))}, nil
					case "/detached":
						return next.RoundTrip(r.WithContext(context.Background()))
					}
					r = r.Clone(r.Context())
					r.Header.Set("Trace", fmt.Sprint(r.Context().Value(traceKey{})))
					resp, err := next.RoundTrip(r)
					if err == nil {
						resp.Header.Set("Hop", resp.Proto)
					}
					return resp, err
				})
			}},
		}.deploy(t, c)
		for _, r := range []struct{ path, contentType, want string }{
			{"/", "text/plain", "200 HTTP/1.1 span"},
			{"/", "application/grpc", "200 HTTP/2.0 span"},
			{"/", "application/connect+proto", "200 HTTP/2.0 span"},
			{"/answered", "text/plain", "200  cached"},
			{"/refused", "text/plain", "500  this request cannot be forwarded, and was not processed: no way"},
			{"/detached", "text/plain", "500  this request cannot be forwarded, and was not processed: RouteConfig.WrapTransport has replaced"},
		} {
			resp := post(t, c, 1, r.path, r.contentType, strings.NewReader(message))
			if got := fmt.Sprint(resp.StatusCode, " ", resp.Header.Get("Hop"), " ", textOf(resp)); !strings.HasPrefix(got, r.want) {
				t.Errorf("%s %s: got %q, want %q", r.path, r.contentType, got, r.want)
			}
		}
	})
}

func TestRoute_OwnerNeedsHTTP2OnlyForCalls(t *testing.T) {
	t.Parallel()
	for _, r := range []struct {
		name, scheme string
		alpn         []string
	}{
		{"HTTP/1.1", "http", nil},
		{"TLS without ALPN", "https", nil},
		{"TLS with HTTP/1.1", "https", []string{"http/1.1"}},
		{"TLS with HTTP/2", "https", []string{"h2", "http/1.1"}},
	} {
		t.Run(r.name, func(t *testing.T) {
			var log lines
			miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
				service := rpcService{handler: echoBody}
				service.config.TLS = &tls.Config{InsecureSkipVerify: true}
				service.config.WrapTransport = func(next http.RoundTripper) http.RoundTripper {
					return roundTripFunc(func(req *http.Request) (*http.Response, error) {
						req = req.Clone(req.Context())
						req.URL.Scheme = r.scheme // the service URLs of miwtest are http
						return next.RoundTrip(req)
					})
				}
				service.serveOwner = func(s *http.Server, l net.Listener) error {
					mux := http.NewServeMux()
					mux.Handle("/", s.Handler)
					s.Handler, s.Protocols = mux, nil
					if r.scheme == "http" {
						return s.Serve(l)
					}
					secure := &httptest.Server{Listener: l, Config: s, TLS: &tls.Config{NextProtos: append([]string{}, r.alpn...)}}
					secure.StartTLS()
					return nil
				}
				service.deploy(t, c)
				if got := textOf(post(t, c, 1, "/", "text/plain", strings.NewReader("plain"))); got != "plain" {
					t.Errorf("a plain request got %q", got)
				}
				for _, contentType := range []string{"application/grpc", "application/connect+proto"} {
					began := time.Now()
					resp := post(t, c, 1, "/", contentType, strings.NewReader(message))
					got, want := resp.Header.Get("Grpc-Message")+textOf(resp), "Server.Protocols"
					if slices.Contains(r.alpn, "h2") {
						want = message
					}
					if !strings.Contains(got, want) || time.Since(began) > time.Second {
						t.Errorf("%s: got %q after %v, want %q", contentType, got, time.Since(began), want)
					}
				}
				if warnings := log.with("level=WARN"); !slices.Contains(r.alpn, "h2") && (len(warnings) != 1 || !strings.Contains(warnings[0], "HTTP/2")) {
					t.Errorf("warnings: %q", warnings)
				}
			}, log.asLog)
		})
	}
}

// A server that shuts down refuses the calls that cross its GOAWAY frame.
func TestRoute_CallThatTheServerRefusesUnreadIsHeld(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		var handled atomic.Int32
		rpcService{
			handler: func(w http.ResponseWriter, r *http.Request) {
				handled.Add(1)
				echoBody(w, r)
			},
			serveOwner: func(s *http.Server, l net.Listener) error {
				const settings = "\x00\x00\x00\x04\x00\x00\x00\x00\x00"
				const goAway = "\x00\x00\x08\x07\x00\x00\x00\x00\x00" + "\x00\x00\x00\x00\x00\x00\x00\x00"
				conn, err := l.Accept()
				if err != nil {
					return err
				}
				l.Close()
				go io.Copy(io.Discard, conn)
				time.Sleep(100 * time.Millisecond) // until the call has been sent
				io.WriteString(conn, settings+goAway)
				time.Sleep(time.Second)
				conn.Close()
				if l, err = listenOn(c, 0); err != nil {
					return err
				}
				return s.Serve(l)
			},
		}.deploy(t, c)
		resp := post(t, c, 1, "/", "application/grpc", strings.NewReader(message))
		if got := textOf(resp); got != message || handled.Load() != 1 {
			t.Errorf("got %q %v from %d handlers", got, resp.Header, handled.Load())
		}
	})
}

func TestRoute_UnreadStreamBlocksNoOtherCall(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		rpcService{
			handler: func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path != "/unread" {
					echoBody(w, r)
					return
				}
				time.Sleep(time.Minute)
			},
			serveOwner: func(s *http.Server, l net.Listener) error {
				s.HTTP2 = &http.HTTP2Config{MaxReceiveBufferPerConnection: 64 << 10, MaxReceiveBufferPerStream: 1 << 20}
				return s.Serve(l)
			},
		}.deploy(t, c)
		var stream sync.WaitGroup
		defer stream.Wait()
		stream.Go(func() {
			post(t, c, 1, "/unread", "application/connect+proto", strings.NewReader(strings.Repeat(message, 30_000)))
		})
		time.Sleep(time.Second)
		began := time.Now()
		if got := textOf(post(t, c, 1, "/", "application/grpc", strings.NewReader(message))); got != message || time.Since(began) > time.Second {
			t.Errorf("got %q after %v", got, time.Since(began))
		}
	})
}

func TestServe_SecondMessageRevealsAStream(t *testing.T) {
	t.Parallel()
	for _, r := range []struct {
		name           string
		sent, received int
		want           string
	}{{"unary", 1, 1, "0"}, {"client stream", 2, 0, "14"}, {"server stream", 1, 2, "14"}} {
		t.Run(r.name, func(t *testing.T) {
			miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
				rpcService{handler: func(w http.ResponseWriter, req *http.Request) {
					io.Copy(io.Discard, req.Body)
					io.WriteString(w, strings.Repeat(message, r.received))
					w.(http.Flusher).Flush()
					select {
					case <-req.Context().Done():
					case <-time.After(5 * time.Second):
					}
					time.Sleep(time.Second) // a slow return must not cost the caller its status
					w.Header().Set(http.TrailerPrefix+"Grpc-Status", "0")
				}}.deploy(t, c)
				var responses [2]*http.Response
				for via := range responses {
					responses[via] = post(t, c, via, "/no.Descriptor/Method", "application/grpc", strings.NewReader(strings.Repeat(message, r.sent)))
				}
				c.Drain(0)
				for via, resp := range responses {
					if got := textOf(resp); got != strings.Repeat(message, r.received) || resp.Trailer.Get("Grpc-Status") != r.want {
						t.Errorf("through node %d: got %q with %v, want status %s", via, got, resp.Trailer, r.want)
					}
				}
			})
		})
	}
}
