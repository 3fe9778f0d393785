// The tests of this file sleep only in a bubble.

package miwnode_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/miwtest"
	"github.com/miwnode/miwnode/node"
)

// deployBehind serves the singleton "key", with a middleware in front of Route, and returns its owner.
func deployBehind(c *miwtest.Cluster, handler http.HandlerFunc, middleware func(route http.Handler, w http.ResponseWriter, r *http.Request)) int {
	c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
		app := n.App()
		app.Singleton("key", func(ctx context.Context, l *miwnode.Lease) error { return miwnode.Serve(ctx, l, handler) })
		route := app.Route(func(*http.Request) string { return "key" })
		n.Serve(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { middleware(route, w, r) }))
		return app.Run(ctx)
	})
	time.Sleep(5 * time.Second)
	return c.WaitOwner("key")
}

func noMiddleware(route http.Handler, w http.ResponseWriter, r *http.Request) {
	route.ServeHTTP(w, r)
}

func echoBody(w http.ResponseWriter, r *http.Request) { _, _ = io.Copy(w, r.Body) }

// opaqueWriter hides the ResponseWriter that it wraps.
type opaqueWriter struct{ w http.ResponseWriter }

func (o opaqueWriter) Header() http.Header         { return o.w.Header() }
func (o opaqueWriter) WriteHeader(status int)      { o.w.WriteHeader(status) }
func (o opaqueWriter) Write(p []byte) (int, error) { return o.w.Write(p) }

func TestServe_RecoveryCannotCompleteACancelledResponse(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		deployBehind(c, func(w http.ResponseWriter, r *http.Request) {
			_, _ = w.Write(make([]byte, 10_000))
			<-r.Context().Done()
		}, func(route http.Handler, w http.ResponseWriter, r *http.Request) {
			var h http.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				defer func() { _ = recover() }()
				route.ServeHTTP(w, r)
			})
			switch r.URL.RawQuery {
			case "embedded":
				w = struct{ http.ResponseWriter }{w}
			case "opaque":
				w = opaqueWriter{w}
			case "buffered":
				h = http.TimeoutHandler(h, time.Minute, "")
			}
			h.ServeHTTP(w, r)
		})
		var clients sync.WaitGroup
		for _, writer := range []string{"plain", "embedded", "opaque", "buffered"} {
			for via := range c.Len() {
				clients.Go(func() {
					if status, _, _ := send(c, via, "GET", "/?"+writer, ""); status != 0 {
						t.Errorf("%s writer, through node %d: a complete response with status %d", writer, via, status)
					}
				})
			}
		}
		time.Sleep(time.Second)
		c.Revoke("key")
		clients.Wait()
	})
}

// The sidecars run on a host of their own, and so outlive their replicas.
func TestRoute_SendsNothingToTheAddressOfADeadOwner(t *testing.T) {
	t.Parallel()
	for _, keepAlive := range []bool{false, true} {
		miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
			owner, host := deployBehind(c, echoBody, noMiddleware), c.Net().Host("sidecars")
			for i := range c.Len() {
				listener, packets, err := host.Listen(fmt.Sprint(host.IP(), ":900", i))
				if err != nil {
					t.Fatal(err)
				}
				defer packets.Close()
				sidecar := httptest.Server{Listener: listener, Config: &http.Server{Handler: &httputil.ReverseProxy{
					Rewrite: func(*httputil.ProxyRequest) {}, Transport: toNode{c, i},
					ErrorHandler: func(w http.ResponseWriter, _ *http.Request, _ error) { _, _ = io.WriteString(w, "stranger") },
				}}}
				sidecar.Config.SetKeepAlivesEnabled(keepAlive)
				sidecar.Start()
				defer sidecar.Close()
			}
			send(c, (owner+1)%3, "POST", "/", "x")
			if c.Crash(owner); keepAlive {
				time.Sleep(300 * time.Millisecond)
			}
			if status, body, _ := send(c, (owner+1)%3, "POST", "/", "x"); body != "x" {
				t.Errorf("keep-alive %v: %d %q", keepAlive, status, body)
			}
		}, func(c *miwtest.Config) {
			c.Edit = func(i int, cfg *node.Config) { cfg.ServiceURL = fmt.Sprint("http://sidecars:900", i) }
		})
	}
}

type toNode struct {
	c *miwtest.Cluster
	i int
}

func (n toNode) RoundTrip(r *http.Request) (*http.Response, error) { return n.c.Do(n.i, r) }

func TestRoute_ResponsesThatDoNotComeFromRoute(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		var intercept atomic.Int32
		owner := deployBehind(c, echoBody, func(route http.Handler, w http.ResponseWriter, r *http.Request) {
			if status := intercept.Load(); status != 0 && r.Header["X-Forwarded-For"] != nil {
				w.WriteHeader(int(status))
			} else {
				route.ServeHTTP(w, r)
			}
		})
		// A success counts as that of a middleware once a request has reached the owner's Route.
		for _, step := range [][2]int{{429, 429}, {202, 502}, {0, 200}, {202, 202}} {
			intercept.Store(int32(step[0]))
			if status, body, _ := send(c, (owner+1)%3, "POST", "/", "x"); status != step[1] {
				t.Errorf("step %v: %d %s", step, status, body)
			}
		}
		time.Sleep(5 * time.Second)
		wantAttention(t, c, "failing key")
	})
}

func TestRoute_ClientCannotPoseAsAReplica(t *testing.T) {
	t.Parallel()
	var log lines
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		owner := deployBehind(c, echoBody, noMiddleware)
		for via := range c.Len() {
			for _, hop := range []string{"0 8 0", "0 7 0", "18446744073709551615 0 0", "x"} {
				send(c, via, "GET", "/", "", "Miw-Route", hop)
			}
			send(c, via, "GET", "/", "", "Connection", "Upgrade", "Upgrade", "ö")
		}
		if status, _, _ := send(c, owner, "GET", "/", "", "Miw-Route", "0 1 0", "Miw-Route-Request", "e30.unsigned"); status != 503 {
			t.Errorf("with a wrong signature: %d", status)
		}
		time.Sleep(5 * time.Second)
		wantAttention(t, c)
		if warnings := log.with("level=WARN"); len(warnings) > 0 {
			t.Errorf("warnings: %q", warnings)
		}
	}, log.asLog)
}

func TestRoute_WaitsOnlyForAKeyThatMayGetAnOwner(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
			app := n.App()
			if n.Index() == 2 {
				work := func(ctx context.Context, l *miwnode.Lease) error {
					return miwnode.Serve(ctx, l, http.HandlerFunc(echoBody))
				}
				app.Singleton("key", work)
				app.Group("tenants", []string{"a"}, func(ctx context.Context, _ string, l *miwnode.Lease) error { return work(ctx, l) })
			}
			n.Serve(app.Route(func(r *http.Request) string { return r.URL.RawQuery }))
			return app.Run(ctx)
		})
		time.Sleep(2 * time.Minute)
		for _, key := range []string{"other", "tenants/b"} {
			began := time.Now()
			if status, body, _ := send(c, 0, "GET", "/?"+key, ""); status != 503 || !strings.Contains(body, "no replica declares") || time.Since(began) > 2*time.Second {
				t.Errorf("%s: %d %q after %v", key, status, body, time.Since(began))
			}
		}
		c.Stop(2)
		var clients sync.WaitGroup
		for _, key := range []string{"key", "tenants/a"} {
			clients.Go(func() {
				if status, body, _ := send(c, 0, "POST", "/?"+key, "x"); body != "x" {
					t.Errorf("%s, while its only replica restarts: %d %q", key, status, body)
				}
			})
		}
		time.Sleep(5 * time.Second)
		c.Start(2)
		clients.Wait()
	})
}

// The owner's middleware delays the requests until the key has moved.
func TestRoute_RequestIsForwardedTwice(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		owner := deployBehind(c, func(w http.ResponseWriter, r *http.Request) {
			n, err := io.Copy(io.Discard, r.Body)
			fmt.Fprintln(w, r.PostForm, n, err, r.Header["X-Forwarded-For"])
		}, func(route http.Handler, w http.ResponseWriter, r *http.Request) {
			time.Sleep(time.Second)
			_ = r.ParseForm()
			http.MaxBytesHandler(route, 1e6).ServeHTTP(w, r)
		})
		var clients sync.WaitGroup
		for _, r := range [][3]string{
			{"application/x-www-form-urlencoded", "a=1", "map[a:[1]] 0 <nil> []\n"},
			{"text/plain", strings.Repeat("x", 1e6), "map[] 1000000 <nil> []\n"},
			{"text/plain", strings.Repeat("x", 1e6+9), "map[] 1000000 http: request body too large []\n"},
		} {
			clients.Go(func() {
				began := time.Now()
				if _, got, _ := send(c, (owner+1)%3, "POST", "/", r[1], "Content-Type", r[0]); got != r[2] || time.Since(began) < 3*time.Second {
					t.Errorf("got %q after %v, want %q through three replicas", got, time.Since(began), r[2])
				}
			})
		}
		time.Sleep(1500 * time.Millisecond)
		c.Move("key", (owner+2)%3)
		clients.Wait()
	})
}
