package uiserver

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/shared/apiclient"
	"github.com/miwnode/miwnode/internal/testing/leakcheck"
)

func TestMain(m *testing.M) { leakcheck.Main(m) }

// browser calls a running Server.
type browser struct {
	t      *testing.T
	server *Server
	token  string
	links  chan string // passed to Config.NewLink
}

// start runs a Server until the test ends, and returns a browser that has not signed in.
func start(t *testing.T, cfg Config) *browser {
	t.Helper()
	b := &browser{t: t, links: make(chan string, 64)}
	cfg.NewLink = func(link string) { b.links <- link }
	if cfg.Timeout == 0 {
		cfg.Timeout = time.Minute
	}
	var err error
	if b.server, err = Listen(DefaultAddr, cfg); err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- b.server.Run(t.Context()) }()
	t.Cleanup(func() {
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return b
}

func (b *browser) signIn() *browser {
	b.t.Helper()
	var session struct{ Token string }
	if err := json.Unmarshal([]byte(b.use(b.server.Link()).is(200).body), &session); err != nil {
		b.t.Fatal(err)
	}
	b.token = session.Token
	return b
}

// use sends the code of a link.
func (b *browser) use(link string, header ...string) response {
	b.t.Helper()
	_, code, _ := strings.Cut(link, "/ui/#code=")
	return b.call("POST /ui/session", `{"code":"`+code+`"}`, header...)
}

// send sends "METHOD PATH" with the header names and values. It follows no redirect.
func (b *browser) send(request, body string, header ...string) (*http.Response, error) {
	method, path, _ := strings.Cut(request, " ")
	r, err := http.NewRequestWithContext(context.Background(), method, "http://"+b.server.listener.Addr().String()+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	if b.token != "" {
		r.Header.Set("Authorization", "Bearer "+b.token)
	}
	for i := 0; i < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	r.Host = r.Header.Get("Host")
	return (&http.Transport{DisableKeepAlives: true}).RoundTrip(r)
}

func (b *browser) call(request, body string, header ...string) response {
	b.t.Helper()
	resp, err := b.send(request, body, header...)
	if err != nil {
		b.t.Fatalf("%s: %v", request, err)
	}
	defer resp.Body.Close()
	raw, err := io.ReadAll(resp.Body)
	if err != nil {
		b.t.Fatalf("%s: %v", request, err)
	}
	return response{b.t, request, resp.StatusCode, string(raw)}
}

type response struct {
	t       *testing.T
	request string
	status  int
	body    string
}

// is checks the status, and that the body contains the texts.
func (r response) is(status int, texts ...string) response {
	r.t.Helper()
	ok := r.status == status
	for _, text := range texts {
		ok = ok && strings.Contains(r.body, text)
	}
	if !ok {
		r.t.Errorf("%s: got %d %s, want %d with %q", r.request, r.status, r.body, status, texts)
	}
	return r
}

// fakeNode serves handler in place of a node, for failures that a real node cannot produce at a
// chosen moment. The tests of cmd/miwnode use real nodes.
func fakeNode(t *testing.T, handler http.HandlerFunc) *apiclient.Client {
	t.Helper()
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	return clientOf(t, server.URL)
}

func clientOf(t *testing.T, addr string) *apiclient.Client {
	t.Helper()
	c, err := apiclient.New(addr, "")
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func only(node *apiclient.Client) Config {
	return Config{Node: func() *apiclient.Client { return node }}
}

// echo responds with the request, and claims the admin role.
func echo(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	writeJSON(w, http.StatusOK, map[string]string{"role": "admin", "got": r.Method + " " + r.RequestURI, "body": string(body)})
}
