package api_test

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
)

func jsonList(n int, element string) string {
	return "[" + strings.Repeat(element+",", n-1) + element + "]"
}

func jsonMap(n int) string {
	entries := make([]string, n)
	for i := range entries {
		entries[i] = fmt.Sprintf(`"k%x":""`, i)
	}
	return "{" + strings.Join(entries, ",") + "}"
}

// Refusing a body allocates a small multiple of its size, and the response is short.
func TestLimits_OversizedCollections(t *testing.T) {
	h := socketHandler(startReady(t))
	const worker = `{"name":"w","runtime":"func","source":"f",`
	long := strings.Repeat("<", 1_000_000)
	for _, c := range []struct{ method, path, body, want string }{
		{"PUT", "/v1/groups/g", `{"workloads":` + jsonList(1_500_000, "{}") + `}`, "workloads has 1500000 entries, at most 10000"},
		{"PUT", "/v1/groups/g", `{"workloads":[{"key":"a","labels":` + jsonMap(500_000) + `}]}`, "workloads[0].labels has 500000 entries, at most 64"},
		{"PUT", "/v1/groups/g", `{"workloads":[{"weight":0,"key":"` + long + `"}]}`, "1000000 bytes"},
		{"POST", "/v1/groups/g/join", `{"workloads":` + jsonList(300_000, `""`) + `}`, "at most 10000"},
		{"POST", "/v1/groups/g/plan", `{"without":` + jsonList(300_000, `""`) + `}`, "at most 10000"},
		{"POST", "/v1/sessions", `{"ttl":"10s","labels":` + jsonMap(90_000) + `}`, "at most 64"},
		{"POST", "/v1/sessions", `{"` + long + `":1}`, "unknown field"},
		{"POST", "/v1/workers", worker + `"args":` + jsonList(300_000, `""`) + `}`, "at most 256"},
		{"POST", "/v1/workers", worker + `"env":` + jsonMap(90_000) + `}`, "at most 256"},
		{"POST", "/v1/workers", worker + `"config":["\n",` + jsonList(300_000, "{}") + `]}`, "config"},
		{"PUT", "/v1/workers/w/tags", `{"tags":` + jsonMap(90_000) + `}`, "at most 50"},
	} {
		var before, after runtime.MemStats
		w := httptest.NewRecorder()
		runtime.ReadMemStats(&before)
		h.ServeHTTP(w, httptest.NewRequest(c.method, c.path, strings.NewReader(c.body)))
		runtime.ReadMemStats(&after)
		if got := w.Body.String(); w.Code != http.StatusBadRequest || !strings.Contains(got, c.want) || len(got) > 16<<10 {
			t.Errorf("%s %.60s: status %d, %d bytes %.100s; want a short 400 with %q", c.path, c.body, w.Code, len(got), got, c.want)
		}
		if got, limit := after.TotalAlloc-before.TotalAlloc, uint64(8*len(c.body)); got > limit {
			t.Errorf("%s %.60s: allocated %d bytes, want at most %d", c.path, c.body, got, limit)
		}
	}
}

func TestLimits_CollectionsAtTheLimit(t *testing.T) {
	s := serve(t, startReady(t))
	s.session(`{"ttl":"10s","labels":` + jsonMap(64) + `}`)
	s.call("POST", "/v1/workers", `{"name":"w","runtime":"func","source":"f","config":`+jsonList(20_000, "0")+
		`,"args":`+jsonList(256, `"],\""`)+`,"env":`+jsonMap(256)+`,"tags":`+jsonMap(50)+`}`).ok(201)
}

func TestLimits_LargeBodiesQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{Nodes: 1, Seed: 1})
		c.WaitReady()
		h := socketHandler(c.Node(0))
		padding := strings.Repeat(" ", 100_000)
		body, sender := io.Pipe()
		go h.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("PUT", "/v1/groups/slow", body))
		if _, err := io.WriteString(sender, padding); err != nil {
			t.Fatal(err)
		}
		const put = `PUT /v1/groups/g {"workloads":[]}`
		expect(t, h, put, 200, "")
		expect(t, h, put+padding, 429, "large requests")
		expect(t, h, `PUT /v1/groups/g {"workloads":`+jsonList(2000, "{}")+`}`, 429, "large requests")
		expect(t, h, "POST /v1/leases/release "+tokenBody("k", 1, "failure", jsonList(2000, "0")), 400, "session_id")
		time.AfterFunc(time.Second, func() { sender.Close() })
		expect(t, h, put+padding, 200, "")
	})
}

func TestLimits_StreamsAndWaiters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{Nodes: 1, Seed: 1})
		c.WaitReady()
		h := socketHandler(c.Node(0), api.WithMaxConnections(4))
		session, err := c.Node(0).Session(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		acquire := func(holder, wait string) string {
			return "POST /v1/leases/acquire " + acquireBody("k", session, "holder", holder, "wait", wait)
		}
		for _, holder := range []string{"owner", "a", "b"} {
			defer c.Node(0).Holder().Runs.Claim("k", holder)()
		}
		expect(t, h, acquire("owner", "0s"), 200, "")
		padding := strings.Repeat(" ", 900_000)
		for range 2 { // the second round needs the slots of the first
			var wg sync.WaitGroup
			wg.Go(func() { expect(t, h, "GET /v1/events?timeout=1m "+padding, 200, "") })
			wg.Go(func() { expect(t, h, acquire("a", "1m")+padding, 408, "") })
			wg.Go(func() { expect(t, h, acquire("b", "1m"), 408, "") })
			time.Sleep(time.Second)
			expect(t, h, "GET /v1/events?timeout=1s", 429, "1 event streams")
			expect(t, h, acquire("c", "1s"), 429, "2 waiting acquires")
			expect(t, h, acquire("c", "0s"), 409, "lease_held")
			// The long requests no longer hold any of the body budget.
			expect(t, h, `PUT /v1/groups/g {"workloads":[]}`+strings.Repeat(padding, 9), 200, "")
			wg.Wait()
		}
	})
}

// New connections replace idle ones, but never one with a request in progress.
func TestLimits_IdleConnections(t *testing.T) {
	const limit = 8
	n := startReady(t)
	socket := filepath.Join(t.TempDir(), api.SocketName)
	s := runServer(t, n, api.ServerConfig{Socket: socket, Listen: "127.0.0.1:0"}, api.WithMaxConnections(limit))
	dial := func(send string) net.Conn {
		conn, err := net.Dial("tcp", s.Addr())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		_ = conn.SetDeadline(time.Now().Add(time.Minute)) // below the server's idle timeout
		_, _ = io.WriteString(conn, send)                 // may be evicted already
		return conn
	}
	get := func(path string) string { return "GET " + path + " HTTP/1.1\r\nHost: localhost\r\n\r\n" }
	stream := bufio.NewScanner(dial(get("/v1/events")))
	stream.Scan()
	var idle []net.Conn
	for range limit {
		idle = append(idle, dial(""), dial("GET /v1/sta"), dial(get("/healthz")))
	}
	for i, conn := range idle[:len(idle)-limit+1] {
		if _, err := io.Copy(io.Discard, conn); os.IsTimeout(err) {
			t.Fatalf("idle connection %d is still open", i)
		}
	}
	for _, addr := range []string{socket, "http://" + s.Addr()} {
		if err := statusOf(t, admin.Config{Addr: addr}); err != nil {
			t.Error(err)
		}
	}
	other := serve(t, n)
	other.call("POST", "/v1/leases/acquire", acquireBody("k", other.session(`{"ttl":"60s"}`))).ok(200)
	for stream.Text() != "event: lease.granted" {
		if !stream.Scan() {
			t.Fatalf("the event stream ended: %v", stream.Err())
		}
	}
}
