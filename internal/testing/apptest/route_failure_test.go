// The tests of this file sleep only in a bubble.

package apptest

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/miwtest"
	"github.com/miwnode/miwnode/node"
	"github.com/miwnode/miwnode/transport"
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
	testenv.SkipSlow(t)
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
		// Only a POST that succeeds before any request has reached the owner's Route is suspicious.
		for _, step := range []struct {
			method    string
			status    int
			attention []string
		}{{"POST", 429, nil}, {"GET", 200, nil}, {"OPTIONS", 204, nil}, {"POST", 202, []string{"failing key"}}, {"POST", 0, nil}, {"POST", 202, nil}} {
			intercept.Store(int32(step.status))
			if status, body, _ := send(c, (owner+1)%3, step.method, "/", "x"); status != cmp.Or(step.status, 200) {
				t.Errorf("step %v: %d %s", step, status, body)
			}
			time.Sleep(40 * time.Second)
			wantAttention(t, c, step.attention...)
		}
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
	testenv.SkipSlow(t)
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

func TestRoute_ExplicitTimeoutAppliesToAnUndeclaredKey(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	for _, timeout := range []time.Duration{500 * time.Millisecond, 15 * time.Second, 2 * time.Minute} {
		var log lines
		miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
			var tenants *miwnode.Group // of the last node
			for i := range c.Len() {
				app := c.Node(i).App()
				tenants = app.Group("tenants", []string{"a"}, func(ctx context.Context, _ string, l *miwnode.Lease) error {
					return miwnode.Serve(ctx, l, http.HandlerFunc(echoBody))
				})
				c.Node(i).Serve(app.Route(func(r *http.Request) string { return r.URL.RawQuery }, func(c *miwnode.RouteConfig) { c.Timeout = timeout }))
				c.Node(i).Go(app.Run)
			}
			c.WaitOwner("tenants/a")
			began := time.Now()
			status, body, _ := send(c, 0, "GET", "/?tenants/b", "")
			if took := time.Since(began); status != 503 || !strings.Contains(body, "no replica declares") || took.Truncate(500*time.Millisecond) != timeout {
				t.Errorf("Timeout %v: %d %q after %v", timeout, status, body, took)
			}
			time.AfterFunc(timeout/4, func() { _ = tenants.SetKeys([]string{"a", "b"}) })
			if status, body, _ := send(c, 0, "POST", "/?tenants/b", "x"); body != "x" {
				t.Errorf("Timeout %v, for a key that is declared in time: %d %q", timeout, status, body)
			}
			if got := log.with("WARN"); len(got) > 0 {
				t.Errorf("a client has caused warnings: %q", got)
			}
		}, log.asLog)
	}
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

// sendHalf sends a request with 4 of the 8 bytes of its body.
func sendHalf(t *testing.T, c *miwtest.Cluster, via int, path string) net.Conn {
	conn, err := c.Net().Host("user").DialContext(t.Context(), c.Host(via)+":8080")
	if err != nil {
		t.Fatal(err)
	}
	_ = conn.SetDeadline(time.Now().Add(time.Minute))
	fmt.Fprintf(conn, "POST %s HTTP/1.1\r\nHost: a\r\nContent-Length: 8\r\n\r\nhalf", path)
	return conn
}

func TestRoute_OwnerFailsDuringAStalledUpload(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		owner := deployBehind(c, func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/crash" {
				_, _ = io.Copy(io.Discard, r.Body)
			}
			_ = http.NewResponseController(w).SetReadDeadline(time.Now()) // or the server waits for the rest
			panic(http.ErrAbortHandler)
		}, noMiddleware)
		for _, path := range []string{"/abort", "/crash"} {
			conn := sendHalf(t, c, (owner+1)%3, path)
			defer conn.Close()
			if time.Sleep(time.Second); path == "/crash" {
				c.Crash(owner)
			}
			if got, err := io.ReadAll(conn); err != nil || !strings.HasPrefix(string(got), "HTTP/1.1 502") {
				t.Errorf("%s: %q, %v", path, got, err)
			}
		}
	})
}

// slowHeaderWriter reports a change of its header during WriteHeader.
type slowHeaderWriter struct {
	http.ResponseWriter
	t *testing.T
}

func (w slowHeaderWriter) WriteHeader(status int) {
	w.Header().Set("Connection", "unchanged")
	if time.Sleep(2 * time.Second); w.Header().Get("Connection") != "unchanged" {
		w.t.Error("another goroutine has written to the header")
	}
	w.ResponseWriter.WriteHeader(status)
}

func TestRoute_BodyExceedsItsLimitDuringAnEarlyResponse(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		owner := deployBehind(c, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Connection", "close")
			w.WriteHeader(http.StatusForbidden)
		}, func(route http.Handler, w http.ResponseWriter, r *http.Request) {
			if r.Header["X-Forwarded-For"] == nil {
				r.Body = io.NopCloser(io.MultiReader(bufio.NewReader(http.MaxBytesReader(w, r.Body, 5))))
				w = slowHeaderWriter{w, t}
			}
			route.ServeHTTP(w, r)
		})
		conn := sendHalf(t, c, (owner+1)%3, "/")
		defer conn.Close()
		time.Sleep(time.Second)
		fmt.Fprint(conn, "rest")
		if got, err := bufio.NewReader(conn).ReadString('\n'); !strings.Contains(got, "403") {
			t.Errorf("got %q, %v", got, err)
		}
	})
}

func TestRoute_EnvelopeIsValidOnlyForItsRequest(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		var logged atomic.Pointer[[]string]
		owner := deployBehind(c, func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprint(w, r.RemoteAddr == "client")
		}, func(route http.Handler, w http.ResponseWriter, r *http.Request) {
			if hop := r.Header.Get("Miw-Route"); hop == "" {
				r.RemoteAddr = "client"
			} else {
				logged.Store(&[]string{"Miw-Route", hop, "Miw-Route-Request", r.Header.Get("Miw-Route-Request")})
				delay, _ := time.ParseDuration(r.Header.Get("Delay"))
				time.Sleep(delay)
			}
			route.ServeHTTP(w, r)
		})
		expect := func(want string, via int, method, path string, header ...string) {
			t.Helper()
			if status, body, _ := send(c, via, method, path, "", header...); !strings.HasPrefix(fmt.Sprint(status, " ", body), want) {
				t.Errorf("%s %s: %d %q, want %s", method, path, status, body, want)
			}
		}
		expect("200 true", (owner+1)%3, "GET", "//%61?y=1&x=1")
		expect("200 true", owner, "GET", "/a?x=1&y=1", *logged.Load()...) // a sidecar normalizes and retries
		expect("200 false", owner, "DELETE", "/a?x=1&y=1", *logged.Load()...)
		expect("200 false", owner, "GET", "/b?x=1&y=1", *logged.Load()...)
		expect("200 false", owner, "GET", "/a?x=2&y=1", *logged.Load()...)
		time.Sleep(31 * time.Second)
		expect("503", owner, "GET", "/a?x=1&y=1", *logged.Load()...)
		for _, size := range []int{1, 900_000} {
			expect("200 true", (owner+1)%3, "GET", "/slow", "Delay", "75s", "Padding", strings.Repeat("x", size))
			time.Sleep(time.Second)
			expect("503", owner, "GET", "/slow", *logged.Load()...)
		}
	})
}

// dialCounter counts the connections to cluster addresses.
type dialCounter struct {
	transport.Network
	count *atomic.Int32
}

func (d dialCounter) DialContext(ctx context.Context, addr string) (net.Conn, error) {
	if !strings.HasSuffix(addr, ":8080") {
		d.count.Add(1)
	}
	return d.Network.DialContext(ctx, addr)
}

func TestRoute_StoppedReplicaReusesItsConnection(t *testing.T) {
	t.Parallel()
	var dials [3]atomic.Int32
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		owner := deployBehind(c, echoBody, func(route http.Handler, w http.ResponseWriter, r *http.Request) {
			if delay, err := time.ParseDuration(r.URL.RawQuery); err == nil && r.Header["X-Forwarded-For"] == nil {
				time.Sleep(delay)
			}
			route.ServeHTTP(w, r)
		})
		via := (owner + 1) % 3
		var clients sync.WaitGroup
		for i := range 4 {
			clients.Go(func() {
				if status, body, _ := send(c, via, "POST", fmt.Sprintf("/?%ds", 6+i), "x"); body != "x" {
					t.Errorf("got %d %q", status, body)
				}
			})
		}
		time.Sleep(time.Second)
		clients.Go(func() { c.Stop(via) })
		time.Sleep(4 * time.Second)
		dials[via].Store(0)
		if clients.Wait(); dials[via].Load() != 1 {
			t.Errorf("%d connections, want 1", dials[via].Load())
		}
	}, func(c *miwtest.Config) {
		c.Edit = func(i int, cfg *node.Config) { cfg.Network = dialCounter{cfg.Network, &dials[i]} }
	})
}

// During a deploy, only the owner may have the middleware whose headers its handler trusts.
func TestRoute_OwnersMiddlewareDecidesTheHeaders(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		owner := deployBehind(c, func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprint(w, r.Header["X-User"], r.Header["X-Role"], r.Header["X-Forwarded-For"])
		}, func(route http.Handler, w http.ResponseWriter, r *http.Request) {
			if r.Header["Miw-Route"] != nil {
				r.Header.Set("X-User", "guest")
				r.Header.Del("X-Role")
				r.Header.Del("X-Forwarded-For")
			}
			route.ServeHTTP(w, r)
		})
		if _, body, _ := send(c, (owner+1)%3, "GET", "/", "", "X-User", "root", "X-Role", "admin", "X-Forwarded-For", "192.0.2.1"); body != "[guest] [] []" {
			t.Errorf("the handler sees %s", body)
		}
	})
}
