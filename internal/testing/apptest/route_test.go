// The tests of this file sleep only in a bubble.

package apptest

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/miwtest"
	"github.com/miwnode/miwnode/node"
)

// deployRooms serves /api/room/{id}/... from a group of shards. The handler gets the index of its node.
func deployRooms(c *miwtest.Cluster, shards int, handler func(node int, l *miwnode.Lease, w http.ResponseWriter, r *http.Request)) {
	c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
		app := n.App()
		rooms := app.Group("rooms", miwnode.Shards(shards), func(ctx context.Context, _ string, l *miwnode.Lease) error {
			return miwnode.Serve(ctx, l, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { handler(n.Index(), l, w, r) }))
		})
		mux := http.NewServeMux()
		mux.Handle("/room/{id}/", rooms.ByHash().Route(func(r *http.Request) string { return r.PathValue("id") }))
		n.Serve(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Access-Control-Allow-Origin", "*")
			http.StripPrefix("/api", mux).ServeHTTP(w, r)
		}))
		return app.Run(ctx)
	})
	for i := range shards {
		c.WaitOwner("rooms/" + strconv.Itoa(i))
	}
	time.Sleep(20 * time.Second) // until they are balanced
}

// send returns the status and the body of a response, or 0 and the error.
func send(c *miwtest.Cluster, node int, method, path, body string, header ...string) (int, string, http.Header) {
	req := httptest.NewRequest(method, "/api"+path, strings.NewReader(body))
	if body == "" {
		req.Body = nil
	}
	for pair := range slices.Chunk(header, 2) {
		req.Header.Set(pair[0], pair[1])
	}
	resp, err := c.Do(node, req)
	if err != nil {
		return 0, err.Error(), nil
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		return 0, err.Error(), nil
	}
	return resp.StatusCode, string(text), resp.Header
}

func TestRoute_OwnerSeesTheOriginalRequest(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		deployRooms(c, 1, func(node int, _ *miwnode.Lease, w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			forwardedFor, _, _ := strings.Cut(r.Header.Get("X-Forwarded-For"), ",")
			fmt.Fprintln(w, node, r.Method, r.Host, r.URL, r.PathValue("id"), r.ContentLength, string(body), forwardedFor, r.Header.Get("X-Forwarded-Proto"), r.Header["Miw-Route"], r.Header["Accept-Encoding"])
		})
		owner := c.Owner("rooms/0")
		for i := range c.Len() {
			for method, body := range map[string]string{"POST": "hello", "GET": ""} {
				status, got, header := send(c, i, method, "/room/a%2Fb/x?q=1;2", body, "X-Forwarded-For", "192.0.2.7", "X-Forwarded-Proto", "https", "Accept-Encoding", "br")
				want := fmt.Sprintf("%d %s example.com /room/a%%2Fb/x?q=1;2 a/b %d %s 192.0.2.7 https [] [br]\n", owner, method, len(body), body)
				if status != 200 || got != want || len(header["Access-Control-Allow-Origin"]) != 1 {
					t.Errorf("through node %d: %d %q %v, want %q", i, status, got, header, want)
				}
			}
		}
	})
}

func TestGroup_OwnerAgreesWithShardKey(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		app := c.Node(0).App()
		g := app.Group("g", miwnode.Shards(4), func(ctx context.Context, _ string, l *miwnode.Lease) error {
			return miwnode.Serve(ctx, l, http.NotFoundHandler())
		})
		c.Node(0).Go(app.Run)
		for _, id := range []string{"", "a", "b", "g/0", "\x00"} {
			c.WaitOwner(g.ShardKey(id))
			want, err := app.Owner(t.Context(), g.ShardKey(id))
			expectErr(t, err, nil)
			if got, err := g.ByHash().Owner(t.Context(), id); got != want || err != nil {
				t.Errorf("Owner(%q) = %+v, %v; want %+v", id, got, err, want)
			}
		}
	})
}

func TestRoute_DeployFailsAndRepeatsNoRequest(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	var log lines
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		var handled lines
		deployRooms(c, 16, func(_ int, l *miwnode.Lease, w http.ResponseWriter, r *http.Request) {
			defer c.Observe(l.Key()).Begin(l)()
			id, _ := io.ReadAll(r.Body)
			handled.add("%s", id)
			time.Sleep(30 * time.Millisecond)
			if r.Context().Err() != nil {
				w.WriteHeader(http.StatusInternalServerError)
			}
		})
		var stopping, sent atomic.Int64
		var clients sync.WaitGroup
		ctx, stop := context.WithCancel(t.Context())
		for range 8 {
			clients.Go(func() {
				for ctx.Err() == nil {
					n := sent.Add(1)
					via := n % int64(c.Len())
					if via == stopping.Load() {
						via = (via + 1) % int64(c.Len())
					}
					if status, body, _ := send(c, int(via), "POST", fmt.Sprintf("/room/%d/", n%101), fmt.Sprint(n)); status != 200 {
						t.Errorf("request %d through node %d: %d %s", n, via, status, body)
						return
					}
				}
			})
		}
		for i := range c.Len() {
			stopping.Store(int64(i))
			time.Sleep(20 * time.Millisecond)
			c.Restart(i)
			c.WaitReady()
			time.Sleep(time.Second)
		}
		stop()
		clients.Wait()
		all := handled.get()
		slices.Sort(all)
		if n := int(sent.Load()); len(all) != n || len(slices.Compact(all)) != n || n < 500 {
			t.Errorf("sent %d requests, handled %d", n, len(all))
		}
		if warnings := log.with("level=WARN"); len(warnings) > 0 {
			t.Errorf("warnings: %q", warnings)
		}
	}, func(c *miwtest.Config) { c.Nodes = 7 }, log.asLog)
}

func TestServe_LeaseOutlastsRequestsInFlight(t *testing.T) {
	t.Parallel()
	var log lines
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		var steps lines
		deployRooms(c, 1, func(_ int, _ *miwnode.Lease, _ http.ResponseWriter, r *http.Request) {
			id := r.PathValue("id")
			steps.add("begin %s", id)
			switch id {
			case "slow":
				time.Sleep(5 * time.Second)
			case "endless":
				<-r.Context().Done()
				time.Sleep(10 * time.Millisecond)
			}
			if cause := context.Cause(r.Context()); !errors.Is(cause, r.Context().Err()) {
				t.Errorf("the cause %q does not match the context's error", cause)
			}
			steps.add("end %s: %v", id, context.Cause(r.Context()))
		})
		first := make(chan int, 1)
		drainDuring := func(id string) (other int) {
			owner := c.WaitOwner("rooms/0")
			other = (owner + 1) % 3
			go func() { status, _, _ := send(c, other, "GET", "/room/"+id+"/", ""); first <- status }()
			time.Sleep(time.Second)
			c.Calm()
			c.Drain(owner)
			time.Sleep(time.Second)
			return other
		}
		if status, body, _ := send(c, drainDuring("slow"), "POST", "/room/next/", "x"); status != 200 || <-first != 200 {
			t.Errorf("during a short handover: %d %s", status, body)
		}
		other, began := drainDuring("endless"), time.Now()
		status, _, header := send(c, other, "POST", "/room/refused/", "x")
		if took := time.Since(began); status != 503 || header.Get("Retry-After") != "1" || took.Round(time.Second) != 15*time.Second {
			t.Errorf("during a long handover: %d %v after %v", status, header, took)
		}
		send(c, other, "POST", "/room/last/", "x")
		if status := <-first; status != 502 {
			t.Errorf("a request that the drain timeout has cancelled got %d", status)
		}
		for _, warning := range []string{"requests in flight delay the handover", "responding with 503", "the drain has timed out"} {
			if len(log.with(warning)) != 1 {
				t.Errorf("the log lacks %q: %q", warning, log.with("level=WARN"))
			}
		}
		want := []string{
			"begin slow", "end slow: <nil>", "begin next", "end next: <nil>",
			"begin endless", "end endless: " + coord.ErrDrained.Error(), "begin last", "end last: <nil>",
		}
		if !slices.Equal(steps.get(), want) {
			t.Errorf("got %q", steps.get())
		}
	}, log.asLog)
}

func TestServe_CancelledResponseIsNotComplete(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		deployRooms(c, 1, func(_ int, _ *miwnode.Lease, w http.ResponseWriter, r *http.Request) {
			if r.PathValue("id") == "download" {
				_, _ = io.WriteString(w, "the first half")
				w.(http.Flusher).Flush()
			}
			if <-r.Context().Done(); r.PathValue("id") == "polite" {
				w.WriteHeader(http.StatusConflict)
			}
		})
		var clients sync.WaitGroup
		for id, want := range map[string]int{"download": 0, "silent": 502, "polite": 409} {
			for via := range c.Len() {
				clients.Go(func() {
					if status, body, _ := send(c, via, "GET", "/room/"+id+"/", ""); status != want {
						t.Errorf("%s through node %d: %d %q, want %d", id, via, status, body, want)
					}
				})
			}
		}
		time.Sleep(time.Second)
		c.Revoke("rooms/0")
		clients.Wait()
	})
}

func TestServe_LostLeaseInterruptsABlockedHandler(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		ended := make(chan error, 1)
		deployRooms(c, 1, func(_ int, _ *miwnode.Lease, _ http.ResponseWriter, r *http.Request) {
			_, _ = io.ReadAll(r.Body)
			ended <- context.Cause(r.Context())
		})
		owner := c.Owner("rooms/0")
		process := c.Node(owner)
		body, w := io.Pipe()
		defer w.Close()
		go func() { _, _ = c.Do(owner, httptest.NewRequest("POST", "/api/room/a/", body)) }()
		time.Sleep(time.Second)
		c.Cut(owner, (owner+1)%3)
		c.Cut(owner, (owner+2)%3)
		if err := <-ended; !errors.Is(err, miwnode.ErrLost) {
			t.Errorf("the request ended with %v", err)
		}
		if time.Sleep(5 * time.Second); c.Node(owner) != process || !c.Running(owner) {
			t.Error("a slow client has made the process exit")
		}
	})
}

func TestRoute_NeverRepeatsARequestThatReachedAHandler(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		var calls atomic.Int32
		deployRooms(c, 1, func(_ int, _ *miwnode.Lease, _ http.ResponseWriter, r *http.Request) {
			if r.PathValue("id") == "abort" {
				calls.Add(1)
				panic(http.ErrAbortHandler)
			}
		})
		via := (c.Owner("rooms/0") + 1) % 3
		for _, r := range [][]string{{"GET", ""}, {"POST", ""}, {"POST", "x"}, {"POST", "", "Idempotency-Key", "k"}} {
			send(c, via, "GET", "/room/warm/", "") // the transport repeats only on a reused connection
			if status, _, _ := send(c, via, r[0], "/room/abort/", r[1], r[2:]...); status != 502 || calls.Swap(0) != 1 {
				t.Errorf("%q: status %d, or it was repeated", r, status)
			}
		}
	})
}

func TestRoute_OwnerFails(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	for name, fault := range map[string]func(*miwtest.Cluster, int){
		"crash": (*miwtest.Cluster).Crash, "pause": (*miwtest.Cluster).Pause, "partition": (*miwtest.Cluster).Isolate,
	} {
		t.Run(name, func(t *testing.T) {
			miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
				deployRooms(c, 1, func(node int, _ *miwnode.Lease, w http.ResponseWriter, r *http.Request) {
					if r.PathValue("id") == "endless" {
						<-r.Context().Done()
					}
					body, _ := io.ReadAll(r.Body)
					fmt.Fprint(w, node, " ", string(body))
				})
				owner := c.Owner("rooms/0")
				via, inFlight := (owner+1)%3, make(chan int, 1)
				go func() { status, _, _ := send(c, via, "POST", "/room/endless/", "x"); inFlight <- status }()
				time.Sleep(time.Second)
				fault(c, owner)
				began := time.Now()
				status, body, _ := send(c, via, "POST", "/room/a/", "intact")
				// A paused host accepts connections, so that request may have arrived.
				if want := fmt.Sprint(c.WaitOwner("rooms/0"), " intact"); body != want && (name != "pause" || status != 502) {
					t.Errorf("a new request: %d %q, want %q", status, body, want)
				}
				if status := <-inFlight; status != 502 || time.Since(began) > 15*time.Second {
					t.Errorf("the request in flight: %d after %v", status, time.Since(began))
				}
			})
		})
	}
}

func TestRoute_Streams(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	echo := func(w io.Writer, r *bufio.Reader, flush func() error) {
		for line, err := "ready\n", error(nil); err == nil; line, err = r.ReadString('\n') {
			_, _ = io.WriteString(w, line)
			_ = flush()
		}
	}
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		deployRooms(c, 1, func(_ int, _ *miwnode.Lease, w http.ResponseWriter, r *http.Request) {
			control := http.NewResponseController(w)
			switch id := r.PathValue("id"); id {
			case "events":
				w.Header().Set("Content-Type", "text/event-stream")
				echo(w, bufio.NewReader(http.NoBody), control.Flush)
				<-r.Context().Done()
			case "duplex":
				_ = control.EnableFullDuplex()
				echo(w, bufio.NewReader(r.Body), control.Flush)
			default:
				conn, rw, err := w.(http.Hijacker).Hijack()
				if err != nil {
					t.Error(err)
					return
				}
				_, _ = rw.WriteString("HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
				if id == "detached" {
					go echo(rw, rw.Reader, rw.Flush)
					return
				}
				defer conn.Close()
				echo(rw, rw.Reader, rw.Flush)
			}
		})
		owner := c.Owner("rooms/0")
		var open []*bufio.Reader
		for _, id := range []string{"events", "duplex", "socket", "detached"} {
			req := httptest.NewRequest("GET", "/api/room/"+id+"/", nil)
			var out io.WriteCloser
			switch id {
			case "events":
			case "duplex":
				req.Method, req.ContentLength = "POST", -1
				req.Body, out = io.Pipe()
			default:
				req.Header = http.Header{"Connection": {"Upgrade"}, "Upgrade": {"websocket"}}
			}
			resp, err := c.Do((owner+1)%3, req)
			if err != nil {
				t.Fatal(id, err)
			}
			defer resp.Body.Close()
			if resp.StatusCode == http.StatusSwitchingProtocols {
				out = resp.Body.(io.WriteCloser)
			}
			in := bufio.NewReader(resp.Body)
			for _, want := range []string{"ready\n", "one\n", "two\n"} {
				if want != "ready\n" {
					if out == nil {
						break
					}
					time.Sleep(20 * time.Second) // no timeout of the router applies
					_, _ = io.WriteString(out, want)
				}
				if got, err := in.ReadString('\n'); got != want {
					t.Fatalf("%s: got %q, %v; want %q", id, got, err, want)
				}
			}
			if open = append(open, in); id == "duplex" {
				out.Close()
			}
		}
		began := time.Now()
		c.Drain(owner)
		for _, in := range open {
			_, _ = io.Copy(io.Discard, in)
		}
		if status, _, _ := send(c, owner, "POST", "/room/duplex/", "x"); status != 200 || time.Since(began) > time.Second {
			t.Errorf("streams have delayed the handover: %d after %v", status, time.Since(began))
		}
	})
}

// Otherwise http.Server.Shutdown would wait for the stream, and the deploy with it.
func TestRoute_ForwardedEventsEndWithTheReplica(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		deployRooms(c, 1, func(_ int, _ *miwnode.Lease, w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", "text/event-stream; charset=utf-8")
			_, _ = io.WriteString(w, "data: hello\n\n")
			w.(http.Flusher).Flush()
			if <-r.Context().Done(); !errors.Is(context.Cause(r.Context()), context.Canceled) {
				t.Errorf("the stream ended with %q", context.Cause(r.Context()))
			}
		})
		via, got := (c.Owner("rooms/0")+1)%3, make(chan string, 1)
		go func() { _, body, _ := send(c, via, "GET", "/room/a/", ""); got <- body }()
		time.Sleep(time.Second)
		began := time.Now()
		c.Stop(via)
		if body := <-got; body != "data: hello\n\n" || time.Since(began) > 10*time.Second {
			t.Errorf("got %q after %v", body, time.Since(began))
		}
	})
}

func TestRoute_BadServiceURLs(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	for url, advice := range map[string]string{"": "set MIW_SERVICE_URL on every replica", "http://10.0.0.1:8080": "an MIW_SERVICE_URL of its own"} {
		var log lines
		miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
			deployRooms(c, 1, func(int, *miwnode.Lease, http.ResponseWriter, *http.Request) {})
			c.Move("rooms/0", 2)
			c.WaitOwner("rooms/0", 2)
			for via, want := range []int{503, 503, 200} {
				if status, body, _ := send(c, via, "GET", "/room/a/", ""); status != want {
					t.Errorf("URL %q, through node %d: %d %s", url, via, status, body)
				}
			}
			if len(log.with(advice)) == 0 || (url == "") != (len(log.with("cannot forward requests to this one")) > 0) {
				t.Errorf("URL %q: the log lacks advice: %q", url, log.with("level=WARN"))
			}
			time.Sleep(5 * time.Second)
			wantAttention(t, c, "failing rooms/0")
			time.Sleep(2 * time.Minute)
			wantAttention(t, c)
		}, log.asLog, func(c *miwtest.Config) { c.Edit = func(_ int, cfg *node.Config) { cfg.ServiceURL = url } })
	}
}

func TestRoute_StoppedReplicaRelays(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		byPath := func(r *http.Request) string { return strings.TrimPrefix(r.URL.Path, "/api/") }
		apps := startApps(c)
		for i, app := range apps {
			c.Node(i).Serve(app.Route(byPath))
		}
		time.Sleep(5 * time.Second)
		done := make(chan string)
		go func() { status, body, _ := send(c, 0, "POST", "/late", "x"); done <- fmt.Sprint(status, " ", body) }()
		time.Sleep(time.Second)
		go c.Stop(0)
		time.Sleep(5 * time.Second) // node 0 never learns of the grant
		l, err := apps[1].Acquire(t.Context(), "late")
		if err != nil {
			t.Fatal(err)
		}
		go func() {
			defer l.Release(t.Context())
			_ = miwnode.Serve(t.Context(), l, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { _, _ = io.Copy(w, r.Body) }))
		}()
		if got := <-done; got != "200 x" {
			t.Errorf("got %q", got)
		}
		if status, _, _ := send(c, 1, "GET", "/", ""); status != 404 {
			t.Errorf("without a key: %d", status)
		}
		time.Sleep(5 * time.Second)
	})
}

func TestOwner(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		apps, ctx := startApps(c), t.Context()
		if _, err := apps[0].Owner(ctx, "key"); !errors.Is(err, miwnode.ErrNoOwner) {
			t.Errorf("a free key: %v", err)
		}
		l, err := apps[1].Acquire(ctx, "key")
		if err != nil {
			t.Fatal(err)
		}
		defer l.Release(ctx)
		for i, app := range apps {
			want := miwnode.Owner{NodeID: c.Node(1).ID(), URL: "http://10.0.0.2:8080", Token: l.Token(), Local: i == 1}
			if got, err := app.Owner(ctx, "key"); got != want {
				t.Errorf("on node %d: %+v, %v; want %+v", i, got, err, want)
			}
		}

		// A client can choose any label, but gets no request.
		var requests atomic.Int32
		c.Node(2).Serve(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { requests.Add(1) }))
		var res *fsm.Result
		for _, op := range []fsm.Op{
			&fsm.OpenSession{SessionId: "s", TtlMs: 60_000, ViaNodeId: c.Node(2).ID(), Labels: fsm.LabelsOf(c.Node(2).Members()[0].Labels)},
			&fsm.Acquire{Key: "theirs", SessionId: "s"},
		} {
			if res, err = c.Node(0).Submit(ctx, op); err != nil || res.Code != 0 {
				t.Fatal(res, err)
			}
		}
		if got, err := apps[0].Owner(ctx, "theirs"); got != (miwnode.Owner{Token: res.Token}) {
			t.Errorf("a client's key: %+v, %v", got, err)
		}
		if w := serve(apps[0].Route(func(*http.Request) string { return "theirs" }), "GET", "/", "", ""); w.Code != 503 || requests.Load() != 0 {
			t.Errorf("a request for a client's key: %d", w.Code)
		}

		foreign, err := coord.Acquire(ctx, c.Node(0), "foreign")
		if err != nil {
			t.Fatal(err)
		}
		defer foreign.Release(ctx)
		if err := miwnode.Serve(ctx, foreign, http.NotFoundHandler()); err == nil || !strings.Contains(err.Error(), "App.Acquire") {
			t.Errorf("Serve without an App: %v", err)
		}
	})
}

// The expected keys must never change: applications store data by them.
func TestGroup_ShardKey(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		app := c.Node(0).App()
		rooms, regions := app.Group("rooms", miwnode.Shards(64), holdKey), app.Group("regions", nil, holdKey)
		if got := regions.ShardKey("a"); got != "" {
			t.Errorf("without keys: %q", got)
		}
		for _, keys := range [][]string{{"eu", "us", "ap"}, {"ap", "us", "eu"}} {
			if err := regions.SetKeys(keys); err != nil || regions.SetKeys([]string{""}) == nil {
				t.Fatalf("valid keys: %v, or an invalid one was accepted", err)
			}
			for id, want := range map[string]string{
				"": "rooms/35 regions/eu", "lobby": "rooms/3 regions/eu", "42": "rooms/27 regions/eu",
				"user:7": "rooms/33 regions/us", "größe": "rooms/43 regions/us", "a/b": "rooms/25 regions/us",
			} {
				if got := rooms.ShardKey(id) + " " + regions.ShardKey(id); got != want {
					t.Errorf("%q maps to %s, want %s", id, got, want)
				}
			}
		}

		var before []string
		for id := range 65_000 {
			before = append(before, rooms.ShardKey(strconv.Itoa(id)))
		}
		if err := rooms.SetKeys(miwnode.Shards(65)); err != nil {
			t.Fatal(err)
		}
		counts := map[string]int{}
		for id, was := range before {
			key := rooms.ShardKey(strconv.Itoa(id))
			if counts[key]++; key != was && key != "rooms/64" {
				t.Fatalf("a new shard has moved %d from %s to %s", id, was, key)
			}
		}
		for key, n := range counts {
			if len(counts) != 65 || n < 850 || n > 1150 {
				t.Errorf("%s, one of %d shards, has %d of 65,000 IDs", key, len(counts), n)
			}
		}
	}, func(c *miwtest.Config) { c.Nodes = 1 })
}

// One handler chooses among groups with numbered, named and no keys, and a literal key.
func TestGroup_RouteAndOwner(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		var groups [3]map[string]*miwnode.Group
		c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
			app, own := n.App(), map[string]*miwnode.Group{}
			idOf := func(r *http.Request) string { return r.FormValue("id") }
			handlers := map[string]http.Handler{"literal": app.Route(idOf)}
			for name, keys := range map[string][]string{"rooms": miwnode.Shards(4), "regions": {"eu", "us", "ap"}, "empty": nil} {
				own[name] = app.Group(name, keys, func(ctx context.Context, _ string, l *miwnode.Lease) error {
					return miwnode.Serve(ctx, l, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, l.Key()) }))
				})
				handlers[name] = own[name].ByHash().Route(idOf)
			}
			groups[n.Index()] = own
			n.Serve(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { handlers[r.FormValue("to")].ServeHTTP(w, r) }))
			return app.Run(ctx)
		})
		synctest.Sleep(20 * time.Second)
		for i, own := range groups {
			for _, name := range []string{"rooms", "regions"} {
				for _, id := range []string{"lobby", "eu", "us", "ap", "rooms/0"} {
					key := own[name].ShardKey(id)
					for _, query := range []string{"to=" + name + "&id=" + id, "to=literal&id=" + key} {
						if status, body, _ := send(c, i, "GET", "/?"+query, ""); body != key {
							t.Errorf("%s through node %d: %d %q, want %s", query, i, status, body, key)
						}
					}
					if o, err := own[name].ByHash().Owner(t.Context(), id); err != nil || o.NodeID != c.Node(c.Owner(key)).ID() {
						t.Errorf("Owner of %s in %s on node %d: %+v, %v", id, name, i, o, err)
					}
				}
			}
			for _, query := range []string{"to=rooms&id=", "to=empty&id=lobby"} {
				if status, _, _ := send(c, i, "GET", "/?"+query, ""); status != http.StatusNotFound {
					t.Errorf("%s through node %d: %d", query, i, status)
				}
			}
			if _, err := own["empty"].ByHash().Owner(t.Context(), "lobby"); !errors.Is(err, miwnode.ErrNoOwner) {
				t.Errorf("Owner without keys: %v", err)
			}
		}
	})
}

func TestNew_RefusesBadServiceURL(t *testing.T) {
	t.Parallel()
	for _, url := range []string{"10.0.0.1:8080", ":8080", "http://", "tcp://a:1", "http://a:8080/app", "http://u:p@a", "http://a:0", "http://a:70000", "http://a?x"} {
		_, err := miwnode.New(func(c *miwnode.Config) { c.Node.DataDir, c.Node.ServiceURL = t.TempDir(), url })
		if err == nil || !strings.Contains(err.Error(), "must be http://HOST:PORT") {
			t.Errorf("%q: %v", url, err)
		}
	}
}

// BenchmarkRoute compares a local request through Route, with 64 shards, with a direct call of its handler.
func BenchmarkRoute(b *testing.B) {
	app, err := miwnode.New(func(c *miwnode.Config) { c.Node.DataDir, c.Logger = b.TempDir(), slog.New(slog.DiscardHandler) })
	if err != nil {
		b.Fatal(err)
	}
	shard := http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})
	rooms := app.Group("rooms", miwnode.Shards(64), func(ctx context.Context, _ string, l *miwnode.Lease) error { return miwnode.Serve(ctx, l, shard) })
	routed := rooms.ByHash().Route(func(r *http.Request) string { return r.PathValue("id") })
	done := make(chan error)
	go func() { done <- app.Run(b.Context()) }()
	b.Cleanup(func() { <-done })
	for name, h := range map[string]http.Handler{"direct": shard, "routed": routed} {
		b.Run(name, func(b *testing.B) {
			ctx := context.WithValue(b.Context(), http.ServerContextKey, &http.Server{})
			mux, w, r := http.NewServeMux(), httptest.NewRecorder(), httptest.NewRequestWithContext(ctx, "GET", "/room/lobby", nil)
			mux.Handle("/room/{id}", h)
			mux.ServeHTTP(w, r) // waits for the lease
			for b.Loop() {
				mux.ServeHTTP(w, r)
			}
			if w.Code != http.StatusOK {
				b.Fatal(w.Code)
			}
		})
	}
}
