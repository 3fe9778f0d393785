package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/platform/bootclock"
	"github.com/miwnode/miwnode/internal/testing/leakcheck"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
)

func TestMain(m *testing.M) { leakcheck.Main(m) }

// cluster is three real nodes in a bubble. Clients reach their API handlers without sockets.
type cluster struct {
	*nodetest.Cluster
	t        *testing.T
	handlers []http.Handler
	began    time.Time
}

func inCluster(t *testing.T, test func(*testing.T, *cluster)) {
	inClusterOf(t, nodetest.Config{}, test)
}

func inClusterOf(t *testing.T, cfg nodetest.Config, test func(*testing.T, *cluster)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{Cluster: nodetest.New(t, cfg), t: t, began: time.Now()}
		c.WaitReady()
		for i := range c.Len() {
			c.handlers = append(c.handlers, api.Handler(c.Node(i), api.WithInsecure(), api.WithLogger(slog.New(slog.DiscardHandler))))
		}
		planner, err := coord.NewPlanner(c.Node(2))
		must(t, err)
		var wg sync.WaitGroup
		wg.Go(func() { _ = planner.Run(t.Context()) })
		t.Cleanup(wg.Wait)
		test(t, c)
	})
}

// fault handles a request to a node in place of the network. serve passes it to the node.
type fault func(node int, r *http.Request, serve func(*http.Request) *http.Response) (*http.Response, error)

// process is a client with its own network and clock.
type process struct {
	*Client
	cluster   *cluster
	fault     atomic.Pointer[fault]
	suspended atomic.Int64 // how far its boot clock is ahead of Go's timers
	ticks     atomic.Int64 // that its sessions have received
}

// kernelTicker obeys Postpone on the boot clock of the process, as the ticker of Linux does.
func (p *process) kernelTicker(d time.Duration) bootclock.Ticker {
	var due atomic.Int64
	all, ticks, done := time.NewTicker(d), make(chan struct{}, 1), make(chan struct{})
	go func() {
		for {
			select {
			case <-all.C:
				if int64(p.now()) >= due.Load() {
					p.ticks.Add(1)
					syncutil.Notify(ticks)
				}
			case <-done:
				return
			}
		}
	}()
	return bootclock.Ticker{C: ticks, Stop: func() { close(done) }, Postpone: func(until time.Duration) { due.Store(int64(until)) }}
}

func (c *cluster) client(cfg Config) *process {
	cfg.Addrs = []string{"http://0", "http://1", "http://2"}
	cfg.Logger = slog.New(slog.NewTextHandler(c.t.Output(), nil))
	client, err := New(cfg)
	must(c.t, err)
	p := &process{Client: client, cluster: c}
	p.now = func() time.Duration { return time.Since(c.began) + time.Duration(p.suspended.Load()) }
	p.newTicker = p.kernelTicker
	for _, node := range p.nodes {
		node.HTTP.Transport = p
	}
	c.t.Cleanup(func() {
		p.inject(nil)
		_ = p.Close()
		time.Sleep(15 * time.Second) // the nodes finish the requests that were cut off
	})
	return p
}

func (p *process) inject(f fault) { p.fault.Store(&f) }

func (p *process) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Context().Err() != nil {
		return nil, context.Cause(r.Context())
	}
	httptrace.ContextClientTrace(r.Context()).WroteHeaders()
	node := int(r.URL.Host[0] - '0')
	serve := func(r *http.Request) *http.Response {
		if r.Body == nil {
			r.Body = http.NoBody
		}
		w := httptest.NewRecorder()
		p.cluster.handlers[node].ServeHTTP(w, r)
		return w.Result()
	}
	f := passOn
	if injected := p.fault.Load(); injected != nil && *injected != nil {
		f = *injected
	}
	type result struct {
		resp *http.Response
		err  error
	}
	done := make(chan result, 1)
	go func() {
		resp, err := f(node, r.Clone(r.Context()), serve)
		done <- result{resp, err}
	}()
	select {
	case res := <-done:
		if r.Context().Err() == nil {
			return res.resp, res.err
		}
	case <-r.Context().Done():
	}
	return nil, context.Cause(r.Context())
}

var errReset = errors.New("connection reset")

func passOn(_ int, r *http.Request, serve func(*http.Request) *http.Response) (*http.Response, error) {
	return serve(r), nil
}

func refuse(int, *http.Request, func(*http.Request) *http.Response) (*http.Response, error) {
	return nil, errReset
}

func hang(_ int, r *http.Request, _ func(*http.Request) *http.Response) (*http.Response, error) {
	<-r.Context().Done()
	return nil, errReset
}

// loseResponse lets the node complete the request, unaware that the client is gone.
func loseResponse(_ int, r *http.Request, serve func(*http.Request) *http.Response) (*http.Response, error) {
	serve(r.WithContext(context.WithoutCancel(r.Context())))
	return nil, errReset
}

func respond(status int, body string) fault {
	return func(int, *http.Request, func(*http.Request) *http.Response) (*http.Response, error) {
		return &http.Response{StatusCode: status, Body: io.NopCloser(strings.NewReader(body))}, nil
	}
}

func hasIdempotencyKey(_ int, r *http.Request) bool { return r.Header.Get("Idempotency-Key") != "" }

// when applies f to the requests that match.
func when(match func(node int, r *http.Request) bool, f fault) fault {
	return func(node int, r *http.Request, serve func(*http.Request) *http.Response) (*http.Response, error) {
		if match(node, r) {
			return f(node, r, serve)
		}
		return serve(r), nil
	}
}

// first matches the first n requests whose path ends in suffix.
func first(n int64, suffix string) func(int, *http.Request) bool {
	var seen atomic.Int64
	return func(_ int, r *http.Request) bool { return strings.HasSuffix(r.URL.Path, suffix) && seen.Add(1) <= n }
}

// call sends a request to the third node, as an operator would.
func (c *cluster) call(method, path, body string, out any) {
	c.t.Helper()
	w := httptest.NewRecorder()
	c.handlers[2].ServeHTTP(w, httptest.NewRequest(method, path, strings.NewReader(body)))
	if w.Code >= 300 {
		c.t.Fatalf("%s %s: %s", method, path, w.Body)
	}
	if out != nil {
		must(c.t, json.Unmarshal(w.Body.Bytes(), out))
	}
}

func (c *cluster) revoke(l *Lease) {
	c.call("POST", "/v1/leases/revoke", fmt.Sprintf(`{"key":%q,"token":%d}`, l.Key(), l.Token()), nil)
}

// token returns the token under which key is held, or 0.
func (c *cluster) token(key string) uint64 {
	if l, ok := c.Node(c.WaitLeader()).View().Lease(key); ok {
		return l.Token
	}
	return 0
}

func (c *cluster) waiters(key string) int { return c.Node(c.WaitLeader()).View().WaiterCount(key) }

func (p *process) take(key string, options ...AcquireOption) *Lease {
	p.cluster.t.Helper()
	l, err := p.Acquire(p.cluster.Context(time.Minute), key, options...)
	must(p.cluster.t, err)
	return l
}

// takeLater starts to wait for key.
func (p *process) takeLater(key string, options ...AcquireOption) <-chan *Lease {
	got := make(chan *Lease, 1)
	go func() {
		l, err := p.Acquire(p.cluster.Context(5*time.Minute), key, options...)
		if err != nil {
			p.cluster.t.Errorf("acquire %s: %v", key, err)
		}
		got <- l
	}()
	time.Sleep(100 * time.Millisecond)
	return got
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantErr(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("got error %v, want %v", got, want)
	}
}

func equal[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Fatalf("%s: got %v, want %v", what, got, want)
	}
}
