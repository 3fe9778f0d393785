package api_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/node"
)

// singleConn sends all requests on one connection, and fails once that has been closed.
type singleConn struct{ net.Conn }

func (c singleConn) RoundTrip(r *http.Request) (*http.Response, error) {
	if err := r.Write(c); err != nil {
		return nil, err
	}
	return http.ReadResponse(bufio.NewReader(c), r)
}

func connect(t *testing.T, s *api.Server) (*testAPI, net.Conn) {
	t.Helper()
	conn, err := net.Dial("tcp", s.Addr())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return &testAPI{t: t, url: "http://" + s.Addr(), http: &http.Client{Transport: singleConn{conn}}}, conn
}

// awaitMetric waits until the health endpoint of n has the line.
func awaitMetric(t *testing.T, n api.Node, line string) {
	t.Helper()
	h, timeout := api.HealthHandler(n), time.After(20*time.Second)
	for tick := time.Tick(5 * time.Millisecond); ; {
		w := httptest.NewRecorder()
		if h.ServeHTTP(w, httptest.NewRequest("GET", "/metrics", nil)); strings.Contains(w.Body.String(), "\n"+line+"\n") {
			return
		}
		select {
		case <-tick:
		case <-timeout:
			t.Fatalf("the metrics lack %q", line)
		}
	}
}

// watch starts a watch from the node's current revision.
func (s *testAPI) watch(n api.Node, session string) <-chan *response {
	path, got := fmt.Sprintf("/v1/sessions/%s/watch?timeout=1m&since=%d", session, n.View().Revision()), make(chan *response, 1)
	go func() {
		resp, err := s.try(s.t.Context(), "GET", path, "")
		if err != nil {
			resp = &response{t: s.t, call: path, raw: []byte(err.Error())}
		}
		got <- resp
	}()
	return got
}

func TestOverload_SessionsKeepTheirConnections(t *testing.T) {
	const limit, room = 8, 7
	n := startReady(t)
	s := runServer(t, n, api.ServerConfig{Listen: "127.0.0.1:0"}, api.WithMaxConnections(limit))
	other := serve(t, n)
	movedHere := other.session(`{"ttl":"60s"}`)
	watcher, _ := connect(t, s)
	watch := watcher.watch(n, movedHere)
	awaitMetric(t, n, "miw_api_watches 1")

	sessions := map[string]*testAPI{}
	renewAll := func() {
		for id, c := range sessions {
			if kept := c.call("POST", "/v1/sessions/"+id+"/keepalive", "").ok(200); (kept.at("crowded") == true) != (len(sessions) > limit/2) {
				t.Errorf("with %d sessions: %s", len(sessions), kept.raw)
			}
		}
	}
	for range room {
		c, _ := connect(t, s)
		sessions[c.session(`{"ttl":"60s"}`)] = c
		renewAll()
	}
	(<-watch).refused(429, "overloaded", "no room for this watch")
	awaitMetric(t, n, "miw_api_overloaded 0")

	_, evicted := connect(t, s)
	late, _ := connect(t, s)
	_, _ = io.Copy(io.Discard, evicted)
	late.call("POST", "/v1/sessions/"+movedHere+"/keepalive", "").ok(200)
	refusal := late.call("POST", "/v1/sessions", `{"ttl":"60s"}`).refused(429, "overloaded", "--api-max-connections")
	if refusal.header.Get("Retry-After") == "" {
		t.Error("the refusal has no Retry-After")
	}
	renewAll()
	for _, c := range sessions {
		c.session(`{"ttl":"60s"}`) // needs no further connection
	}
	for _, line := range []string{"miw_api_overloaded 1", "miw_api_sessions_refused_total 1", "miw_api_watches_dropped_total 1", "miw_api_watches 0"} {
		awaitMetric(t, n, line)
	}
	expect(t, socketHandler(n), "GET /v1/status", 200, "has refused new sessions")
}

// slowNode takes two seconds for a keep-alive, in a bubble.
type slowNode struct{ api.Node }

func (n slowNode) KeepAlive(ctx context.Context, id string) (node.KeepAliveResponse, error) {
	time.Sleep(2 * time.Second)
	return n.Node.KeepAlive(ctx, id)
}

func TestOverload_QueueingKeepAlives(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{Nodes: 1, Seed: 1})
		c.WaitReady()
		h := socketHandler(slowNode{c.Node(0)})
		const open = `POST /v1/sessions {"ttl":"10s"}`
		for _, load := range []struct{ keepAlives, status int }{{30, 201}, {300, 429}} {
			w := httptest.NewRecorder()
			h.ServeHTTP(w, httptest.NewRequest("POST", "/v1/sessions", strings.NewReader(`{"ttl":"10s"}`)))
			_, id, _ := strings.Cut(w.Body.String(), `"session_id":"`)
			var wg sync.WaitGroup
			for range load.keepAlives {
				wg.Go(func() { expect(t, h, "POST /v1/sessions/"+id[:32]+"/keepalive", 200, "") })
				time.Sleep(3 * time.Second / time.Duration(load.keepAlives))
			}
			expect(t, h, open, load.status, "")
			if load.status == 429 {
				expect(t, h, "GET /v1/sessions/"+id[:32]+"/watch?since=1", 429, "more CPU")
			}
			wg.Wait()
			expect(t, h, open, 201, "")
		}
		expect(t, h, "GET /v1/status", 200, "more CPU")
		time.Sleep(time.Minute)
		awaitMetric(t, c.Node(0), "miw_api_overloaded 0")
	})
}
