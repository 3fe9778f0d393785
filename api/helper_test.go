package api_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/testing/leakcheck"
	"github.com/miwnode/miwnode/node"
)

func TestMain(m *testing.M) { leakcheck.Main(m) }

// startNode runs a real node of its own cluster on loopback until the test ends.
func startNode(t testing.TB, edit func(*node.Config)) *node.Node {
	t.Helper()
	cfg := node.Config{DataDir: t.TempDir(), Bind: "127.0.0.1:0", ID: "n1", Logger: slog.New(slog.NewTextHandler(t.Output(), nil))}
	if edit != nil {
		edit(&cfg)
	}
	n, err := node.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- n.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("node ended with %v", err)
		}
	})
	return n
}

func startReady(t testing.TB) *node.Node {
	t.Helper()
	return awaitReady(t, startNode(t, nil))
}

// startDelayed is startReady for a cluster that waits for the upgrade delay, at state version 12.
func startDelayed(t testing.TB) *node.Node {
	t.Helper()
	return awaitReady(t, startNode(t, func(cfg *node.Config) {
		cfg.UpgradeDelay = time.Hour
		node.SetTestHooks(cfg, failpoint.Hooks{OldestVersion: 12})
	}))
}

func awaitReady(t testing.TB, n *node.Node) *node.Node {
	t.Helper()
	select {
	case <-n.Ready():
	case <-time.After(30 * time.Second):
		t.Fatalf("node is not ready: %v", n.ReadyErr())
	}
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	if _, err := n.Session(ctx); err != nil {
		t.Fatal(err)
	}
	return n
}

// testAPI serves a node's API over HTTP.
type testAPI struct {
	t    *testing.T
	node api.Node
	url  string
	http *http.Client
	srv  *httptest.Server
}

func serve(t *testing.T, n api.Node, opts ...api.Option) *testAPI {
	t.Helper()
	opts = append([]api.Option{api.WithLogger(slog.New(slog.NewTextHandler(t.Output(), nil)))}, opts...)
	return serveHandler(t, n, api.Handler(n, opts...))
}

func serveHandler(t *testing.T, n api.Node, h http.Handler) *testAPI {
	t.Helper()
	srv := httptest.NewServer(h)
	t.Cleanup(func() {
		srv.CloseClientConnections()
		srv.Close()
	})
	return &testAPI{t: t, node: n, url: srv.URL, http: srv.Client(), srv: srv}
}

// breakStreams cuts every connection.
func (s *testAPI) breakStreams() { s.srv.CloseClientConnections() }

func asError[T error](err error, into *T) bool { return errors.As(err, into) }

// response is an HTTP response with its decoded body.
type response struct {
	t      *testing.T
	call   string
	status int
	header http.Header
	raw    []byte
	body   map[string]any
}

// call sends one request. body is JSON, or "" for none.
func (s *testAPI) call(method, path, body string, header ...string) *response {
	s.t.Helper()
	a, err := s.try(s.t.Context(), method, path, body, header...)
	if err != nil {
		s.t.Fatalf("%s %s: %v", method, path, err)
	}
	return a
}

func (s *testAPI) try(ctx context.Context, method, path, body string, header ...string) (*response, error) {
	req, err := http.NewRequestWithContext(ctx, method, s.url+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	for i := 0; i+1 < len(header); i += 2 {
		req.Header.Set(header[i], header[i+1])
	}
	resp, err := s.http.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	a := &response{t: s.t, call: method + " " + path, status: resp.StatusCode, header: resp.Header}
	if a.raw, err = io.ReadAll(resp.Body); err != nil {
		return nil, err
	}
	if bytes.HasPrefix(a.raw, []byte("{")) {
		dec := json.NewDecoder(bytes.NewReader(a.raw))
		dec.UseNumber()
		if err := dec.Decode(&a.body); err != nil {
			return nil, errors.New("response is not JSON: " + string(a.raw))
		}
	}
	return a, nil
}

// ok expects a status, and a revision in the header and in the body, if there is one.
func (a *response) ok(status int) *response {
	a.t.Helper()
	if a.status != status {
		a.t.Fatalf("%s: status %d, want %d: %s", a.call, a.status, status, a.raw)
	}
	if _, has := a.body["revision"]; !has && status != http.StatusNoContent {
		a.t.Fatalf("%s: no revision in %s", a.call, a.raw)
	}
	if a.header.Get("Miw-Revision") == "" {
		a.t.Fatalf("%s: no revision in the header", a.call)
	}
	return a
}

// refused expects an error code with its status, and the words in its message.
func (a *response) refused(status int, code string, words ...string) *response {
	a.t.Helper()
	e, _ := a.body["error"].(map[string]any)
	if a.status != status || e["code"] != code {
		a.t.Fatalf("%s: %d %s, want %d %s", a.call, a.status, a.raw, status, code)
	}
	for _, w := range words {
		if message, _ := e["message"].(string); !strings.Contains(message, w) {
			a.t.Fatalf("%s: message %q lacks %q", a.call, message, w)
		}
	}
	if _, has := a.body["revision"]; !has {
		a.t.Fatalf("%s: no revision in %s", a.call, a.raw)
	}
	return a
}

// at returns a field by its path, such as leases.0.key.
func (a *response) at(path string) any {
	var v any = a.body
	for _, step := range strings.Split(path, ".") {
		switch x := v.(type) {
		case map[string]any:
			v = x[step]
		case []any:
			i, err := strconv.Atoi(step)
			if err != nil || i >= len(x) {
				return nil
			}
			v = x[i]
		default:
			return nil
		}
	}
	return v
}

func (a *response) text(path string) string {
	a.t.Helper()
	s, ok := a.at(path).(string)
	if !ok {
		a.t.Fatalf("%s: no text %s in %s", a.call, path, a.raw)
	}
	return s
}

func (a *response) number(path string) uint64 {
	a.t.Helper()
	n, ok := a.at(path).(json.Number)
	if !ok {
		a.t.Fatalf("%s: no number %s in %s", a.call, path, a.raw)
	}
	v, err := n.Int64()
	if err != nil {
		a.t.Fatalf("%s: %s is %v, no whole number", a.call, path, n)
	}
	return uint64(v)
}

func (a *response) count(path string) int {
	l, _ := a.at(path).([]any)
	return len(l)
}

// session opens a session and returns its ID.
func (s *testAPI) session(body string) string {
	s.t.Helper()
	return s.call("POST", "/v1/sessions", body).ok(201).text("session_id")
}

func acquireBody(key, session string, more ...string) string {
	m := map[string]any{"key": key, "session_id": session}
	for i := 0; i+1 < len(more); i += 2 {
		m[more[i]] = more[i+1]
	}
	b, _ := json.Marshal(m)
	return string(b)
}

func tokenBody(key string, token uint64, more ...string) string {
	m := map[string]any{"key": key, "token": token}
	for i := 0; i+1 < len(more); i += 2 {
		m[more[i]] = more[i+1]
	}
	b, _ := json.Marshal(m)
	return string(b)
}

// waitUntil waits for a condition on the local replica.
func waitUntil(t *testing.T, n api.Node, what string, ok func() bool) {
	t.Helper()
	wake, stop := n.Watch("*")
	defer stop()
	limit := time.After(20 * time.Second)
	tick := time.NewTicker(5 * time.Millisecond) // not every change wakes the watch
	defer tick.Stop()
	for !ok() {
		select {
		case <-wake:
		case <-tick.C:
		case <-limit:
			t.Fatalf("not within 20s: %s", what)
		}
	}
}
